import java.util.*;
import org.apache.mesos.*;
import org.apache.mesos.Protos.*;

/**
 * Launches one task, never reconciles, and prints its callbacks. A line on stdin makes it send a
 * call and stop for a failover.
 *
 *     java -cp mesos.jar:. Interrupted MASTER
 */
public class Interrupted implements Scheduler {
  boolean launched;

  public static void main(String[] arguments) throws Exception {
    FrameworkInfo info = FrameworkInfo.newBuilder()
        .setUser("").setName("interrupted").setFailoverTimeout(600).build();
    SchedulerDriver driver = new MesosSchedulerDriver(new Interrupted(), info, arguments[0]);
    driver.start();
    new Scanner(System.in).nextLine();
    driver.reviveOffers();
    print("stopped " + driver.stop(true));
    Thread.sleep(Long.MAX_VALUE);
  }

  static void print(String line) {
    System.out.println("> " + line);
  }

  public void resourceOffers(SchedulerDriver driver, List<Offer> offers) {
    if (launched) {
      return;
    }
    launched = true;
    Offer offer = offers.get(0);
    TaskInfo task = TaskInfo.newBuilder()
        .setName("web").setTaskId(TaskID.newBuilder().setValue("web"))
        .setSlaveId(offer.getSlaveId()).addAllResources(offer.getResourcesList())
        .setCommand(CommandInfo.newBuilder().setValue("sleep 1000")).build();
    driver.launchTasks(Arrays.asList(offer.getId()), Arrays.asList(task));
  }

  public void statusUpdate(SchedulerDriver driver, TaskStatus status) {
    print(status.getState() + " " + status.getSlaveId().getValue());
  }

  public void registered(SchedulerDriver driver, FrameworkID id, MasterInfo master) {
    print("registered " + id.getValue());
  }

  public void slaveLost(SchedulerDriver driver, SlaveID agent) {
    print("agent lost " + agent.getValue());
  }

  public void error(SchedulerDriver driver, String message) {
    print("error " + message);
  }

  public void reregistered(SchedulerDriver driver, MasterInfo master) {}

  public void disconnected(SchedulerDriver driver) {}

  public void offerRescinded(SchedulerDriver driver, OfferID offer) {}

  public void frameworkMessage(SchedulerDriver driver, ExecutorID id, SlaveID agent, byte[] data) {}

  public void executorLost(SchedulerDriver driver, ExecutorID id, SlaveID agent, int status) {}
}
