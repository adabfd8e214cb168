import java.lang.reflect.Proxy;
import org.apache.mesos.*;
import org.apache.mesos.Protos.*;

/**
 * An executor that starts a child process, prints its callbacks, and never returns from
 * `shutdown`. It does not implement `disconnected`, which libmesos never calls.
 */
public class Stubborn {
  public static void main(String[] arguments) throws Exception {
    Process child = new ProcessBuilder("sleep", "1000").start();
    print("processes " + ProcessHandle.current().pid() + " " + child.pid());
    Class<?>[] types = {Executor.class};
    ClassLoader loader = Stubborn.class.getClassLoader();
    Object executor = Proxy.newProxyInstance(loader, types, (self, method, given) -> {
      String name = method.getName();
      print(name);
      if (name.equals("launchTask")) {
        update(given[0], ((TaskInfo) given[1]).getTaskId(), TaskState.TASK_RUNNING);
      } else if (name.equals("killTask")) {
        update(given[0], (TaskID) given[1], TaskState.TASK_KILLED);
      } else if (name.equals("disconnected")) {
        throw new UnsupportedOperationException("not implemented");
      } else if (name.equals("shutdown")) {
        Thread.sleep(Long.MAX_VALUE);
      }
      return null;
    });
    new MesosExecutorDriver((Executor) executor).run();
  }

  static void update(Object driver, TaskID task, TaskState state) {
    TaskStatus status = TaskStatus.newBuilder().setTaskId(task).setState(state).build();
    ((ExecutorDriver) driver).sendStatusUpdate(status);
  }

  static void print(String line) {
    System.out.println("> " + line);
  }
}
