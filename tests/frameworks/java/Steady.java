import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Collections.singleton;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.apache.mesos.MesosSchedulerDriver;
import org.apache.mesos.Protos.*;
import org.apache.mesos.Scheduler;
import org.apache.mesos.SchedulerDriver;
import org.apache.mesos.protobuf.ByteString;

/**
 * Runs the task "keeper" and an endless series of short tasks on its own executor. It prints every
 * subscription and task state, and repeats no launch.
 */
public class Steady implements Scheduler {
  private static final int SHORT_TASKS = 3;
  private static final Filters NO_FILTER = Filters.newBuilder().setRefuseSeconds(0).build();

  private final ExecutorInfo executor =
      ExecutorInfo.newBuilder()
          .setExecutorId(ExecutorID.newBuilder().setValue("commands"))
          .setCommand(CommandInfo.newBuilder().setValue(System.getenv("EXECUTOR")))
          .addResources(scalar("cpus", 0.1))
          .addResources(scalar("mem", 256))
          .build();
  private final Set<String> active = new HashSet<>();
  private int launched = 0;

  public static void main(String[] arguments) {
    String principal = System.getenv("PRINCIPAL");
    FrameworkInfo info =
        FrameworkInfo.newBuilder()
            .setName("java")
            .setUser("nobody")
            .setPrincipal(principal)
            .setCheckpoint(true)
            .build();
    Status status = new MesosSchedulerDriver(new Steady(), info, arguments[0]).run();
    System.out.println("error the driver has ended with " + status);
    System.exit(1);
  }

  private static Resource.Builder scalar(String name, double amount) {
    Value.Scalar.Builder value = Value.Scalar.newBuilder().setValue(amount);
    return Resource.newBuilder().setName(name).setType(Value.Type.SCALAR).setScalar(value);
  }

  private static boolean has(Offer offer, String name, double amount) {
    return offer.getResourcesList().stream()
        .anyMatch(it -> it.getName().equals(name) && it.getScalar().getValue() >= amount);
  }

  @Override
  public void resourceOffers(SchedulerDriver driver, List<Offer> offers) {
    for (Offer offer : offers) {
      List<TaskInfo> tasks = new ArrayList<>();
      if (active.size() <= SHORT_TASKS && has(offer, "cpus", 0.2) && has(offer, "mem", 288)) {
        tasks.add(nextTask(offer));
      }
      Filters briefly = Filters.newBuilder().setRefuseSeconds(0.1).build();
      driver.launchTasks(singleton(offer.getId()), tasks, tasks.isEmpty() ? briefly : NO_FILTER);
    }
  }

  private TaskInfo nextTask(Offer offer) {
    boolean isKeeper = launched++ == 0;
    String name = isKeeper ? "keeper" : "short-" + launched;
    String command = System.getenv(isKeeper ? "KEEPER" : "SHORT");
    active.add(name);
    System.out.println("task " + name + " TASK_STAGING");
    return TaskInfo.newBuilder()
        .setName(name)
        .setTaskId(TaskID.newBuilder().setValue(name))
        .setSlaveId(offer.getSlaveId())
        .setExecutor(executor)
        .setData(ByteString.copyFrom(command, UTF_8))
        .addResources(scalar("cpus", 0.1))
        .addResources(scalar("mem", 32))
        .build();
  }

  @Override
  public void statusUpdate(SchedulerDriver driver, TaskStatus status) {
    String name = status.getTaskId().getValue();
    System.out.println("task " + name + " " + status.getState() + " " + status.getMessage());
    if (!status.getState().name().matches("TASK_(STAGING|STARTING|RUNNING)")) {
      active.remove(name);
    }
  }

  @Override
  public void registered(SchedulerDriver driver, FrameworkID id, MasterInfo master) {
    reregistered(driver, master);
  }

  @Override
  public void reregistered(SchedulerDriver driver, MasterInfo master) {
    System.out.println("subscribed " + master.getAddress().getIp() + ":" + master.getPort());
  }

  @Override
  public void disconnected(SchedulerDriver driver) {
    System.out.println("error disconnected");
  }

  @Override
  public void error(SchedulerDriver driver, String message) {
    System.out.println("error " + message);
  }

  @Override
  public void slaveLost(SchedulerDriver driver, SlaveID agent) {
    System.out.println("error an agent is lost");
  }

  @Override
  public void executorLost(SchedulerDriver driver, ExecutorID id, SlaveID agent, int status) {
    System.out.println("error an executor has exited with the status " + status);
  }

  @Override
  public void offerRescinded(SchedulerDriver driver, OfferID offer) {}

  @Override
  public void frameworkMessage(SchedulerDriver driver, ExecutorID id, SlaveID agent, byte[] data) {}
}
