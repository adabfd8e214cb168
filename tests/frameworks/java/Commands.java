import java.io.IOException;
import org.apache.mesos.Executor;
import org.apache.mesos.ExecutorDriver;
import org.apache.mesos.MesosExecutorDriver;
import org.apache.mesos.Protos.*;

/** An executor that runs the data of each task as a shell command. */
public class Commands implements Executor {
  public static void main(String[] arguments) {
    Status status = new MesosExecutorDriver(new Commands()).run();
    System.exit(status == Status.DRIVER_STOPPED ? 0 : 1);
  }

  private static void report(ExecutorDriver driver, TaskInfo task, TaskState state) {
    driver.sendStatusUpdate(
        TaskStatus.newBuilder().setTaskId(task.getTaskId()).setState(state).build());
  }

  @Override
  public void launchTask(ExecutorDriver driver, TaskInfo task) {
    new Thread(() -> report(driver, task, run(driver, task))).start();
  }

  private static TaskState run(ExecutorDriver driver, TaskInfo task) {
    try {
      ProcessBuilder shell = new ProcessBuilder("sh", "-c", task.getData().toStringUtf8());
      Process process = shell.inheritIO().start();
      report(driver, task, TaskState.TASK_RUNNING);
      return process.waitFor() == 0 ? TaskState.TASK_FINISHED : TaskState.TASK_FAILED;
    } catch (IOException | InterruptedException error) {
      error.printStackTrace();
      return TaskState.TASK_FAILED;
    }
  }

  /** The scheduler kills no task, so a kill is a fault of the cluster that it has to see. */
  @Override
  public void killTask(ExecutorDriver driver, TaskID task) {
    driver.sendStatusUpdate(
        TaskStatus.newBuilder().setTaskId(task).setState(TaskState.TASK_KILLED).build());
  }

  @Override
  public void shutdown(ExecutorDriver driver) {
    driver.stop();
  }

  @Override
  public void error(ExecutorDriver driver, String message) {
    System.err.println(message);
  }

  @Override
  public void registered(
      ExecutorDriver driver, ExecutorInfo executor, FrameworkInfo framework, SlaveInfo agent) {}

  @Override
  public void reregistered(ExecutorDriver driver, SlaveInfo agent) {}

  @Override
  public void disconnected(ExecutorDriver driver) {}

  @Override
  public void frameworkMessage(ExecutorDriver driver, byte[] data) {}
}
