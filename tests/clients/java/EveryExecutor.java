import java.util.Locale;
import org.apache.mesos.*;
import org.apache.mesos.Protos.*;

/**
 * An executor that uses every native method of MesosExecutorDriver: it echoes messages in capitals,
 * and exits when its task is killed.
 */
public class EveryExecutor implements Executor {
  public static void main(String[] arguments) {
    MesosExecutorDriver driver = new MesosExecutorDriver(new EveryExecutor());
    check(driver.abort() == Status.DRIVER_NOT_STARTED);
    check(driver.start() == Status.DRIVER_RUNNING);
    check(driver.join() == Status.DRIVER_STOPPED);
  }

  static void check(boolean holds) {
    if (!holds) {
      new AssertionError().printStackTrace();
      System.exit(1);
    }
  }

  static void update(ExecutorDriver driver, TaskID task, TaskState state) {
    driver.sendStatusUpdate(TaskStatus.newBuilder().setTaskId(task).setState(state).build());
  }

  @Override public void registered(
      ExecutorDriver driver, ExecutorInfo executor, FrameworkInfo framework, SlaveInfo agent) {
    check(executor.getExecutorId().getValue().equals("java"));
    check(framework.getName().equals("every method"));
    check(agent.hasHostname());
  }
  @Override public void launchTask(ExecutorDriver driver, TaskInfo task) {
    update(driver, task.getTaskId(), TaskState.TASK_RUNNING);
  }
  @Override public void frameworkMessage(ExecutorDriver driver, byte[] data) {
    driver.sendFrameworkMessage(new String(data).toUpperCase(Locale.ROOT).getBytes());
  }
  @Override public void killTask(ExecutorDriver driver, TaskID task) {
    update(driver, task, TaskState.TASK_KILLED);
    // Stop only after the agent has the update.
    driver.stop();
  }
  @Override public void reregistered(ExecutorDriver driver, SlaveInfo agent) { }
  @Override public void disconnected(ExecutorDriver driver) { }
  @Override public void shutdown(ExecutorDriver driver) { }
  @Override public void error(ExecutorDriver driver, String message) { }
}
