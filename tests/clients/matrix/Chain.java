import java.util.ArrayDeque;
import java.util.List;
import java.util.Queue;
import org.apache.mesos.MesosSchedulerDriver;
import org.apache.mesos.Protos.*;
import org.apache.mesos.Scheduler;
import org.apache.mesos.SchedulerDriver;

/** The scheduler of chain.py in Java. Unlike Spark, it shows when its stream has resumed. */
public class Chain implements Scheduler {
  private final Queue<String> waiting = new ArrayDeque<>(List.of("keeper", "0"));
  private int current = 0;

  public static void main(String[] arguments) {
    FrameworkInfo info = FrameworkInfo.newBuilder().setUser("").setName("java").build();
    String masters = System.getenv("MASTERS"), secret = System.getenv("SECRET");
    if (secret == null) {
      new MesosSchedulerDriver(new Chain(), info, masters).run();
    } else {
      Credential.Builder login = Credential.newBuilder().setPrincipal(System.getenv("PRINCIPAL"));
      new MesosSchedulerDriver(new Chain(), info, masters, login.setSecret(secret).build()).run();
    }
  }

  private static Resource.Builder scalar(String name, double amount) {
    Value.Scalar.Builder value = Value.Scalar.newBuilder().setValue(amount);
    return Resource.newBuilder().setName(name).setType(Value.Type.SCALAR).setScalar(value);
  }

  private static boolean has(Offer offer, String name, double amount) {
    return offer.getResourcesList().stream()
        .anyMatch(it -> it.getName().equals(name) && it.getScalar().getValue() >= amount);
  }

  private static Filters refuse(int seconds) {
    return Filters.newBuilder().setRefuseSeconds(seconds).build();
  }

  public void resourceOffers(SchedulerDriver driver, List<Offer> offers) {
    for (Offer offer : offers) {
      String name = has(offer, "cpus", 0.1) && has(offer, "mem", 32) ? waiting.poll() : null;
      if (name == null) {
        driver.declineOffer(offer.getId(), refuse(3600));
        continue;
      }
      TaskInfo task = TaskInfo.newBuilder()
          .setName(name)
          .setTaskId(TaskID.newBuilder().setValue(name))
          .setSlaveId(offer.getSlaveId())
          .setCommand(CommandInfo.newBuilder().setValue(System.getenv("TASK") + " " + name))
          .addResources(scalar("cpus", 0.1))
          .addResources(scalar("mem", 32))
          .build();
      driver.launchTasks(List.of(offer.getId()), List.of(task), refuse(0));
    }
  }

  public void statusUpdate(SchedulerDriver driver, TaskStatus status) {
    String name = status.getTaskId().getValue();
    if (status.getState() == TaskState.TASK_FINISHED && name.equals("" + current)) {
      System.out.println("mark-" + name);
      waiting.add("" + ++current);
    } else if (status.getReason() == TaskStatus.Reason.REASON_INVALID_OFFERS) {
      waiting.add(name);
    } else if (!status.getState().name().matches("TASK_(STAGING|STARTING|RUNNING|FINISHED)")) {
      error(driver, "task " + name + " is " + status.getState() + ": " + status.getReason());
    }
    if (!waiting.isEmpty()) driver.reviveOffers();
  }

  public void error(SchedulerDriver driver, String message) {
    System.out.println(message);
    Runtime.getRuntime().halt(1);
  }

  public void registered(SchedulerDriver driver, FrameworkID id, MasterInfo master) {}
  public void reregistered(SchedulerDriver driver, MasterInfo master) {}
  public void disconnected(SchedulerDriver driver) {}
  public void offerRescinded(SchedulerDriver driver, OfferID offer) {}
  public void frameworkMessage(SchedulerDriver driver, ExecutorID id, SlaveID agent, byte[] data) {}
  public void slaveLost(SchedulerDriver driver, SlaveID agent) {}
  public void executorLost(SchedulerDriver driver, ExecutorID id, SlaveID agent, int status) {}
}
