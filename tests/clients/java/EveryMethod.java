import static org.apache.mesos.Protos.Status.*;

import java.util.*;
import java.util.concurrent.*;
import org.apache.mesos.*;
import org.apache.mesos.Protos.*;

/**
 * Calls every native method of MesosSchedulerDriver, as frameworks do, and checks the results.
 *
 *     java -cp mesos.jar:. EveryMethod MASTER [PRINCIPAL SECRET]
 *
 * Prints the framework's id, waits for a line on stdin before it stops, and exits with 0 on
 * success.
 */
public class EveryMethod implements Scheduler {
  static final int SECONDS = 60;
  static final Filters SHORT = Filters.newBuilder().setRefuseSeconds(0.1).build();
  static final Filters LONG = Filters.newBuilder().setRefuseSeconds(3600).build();

  final BlockingQueue<Offer> offers = new LinkedBlockingQueue<>();
  final BlockingQueue<TaskStatus> updates = new LinkedBlockingQueue<>();
  final BlockingQueue<String> events = new LinkedBlockingQueue<>();

  public static void main(String[] arguments) throws Exception {
    String master = arguments[0];
    Credential credential = arguments.length < 3 ? null : Credential.newBuilder()
        .setPrincipal(arguments[1]).setSecret(arguments[2]).build();
    MesosNativeLibrary.load();
    check(MesosNativeLibrary.version().equals(new MesosNativeLibrary.Version(1, 11, 0)), "version");

    EveryMethod first = new EveryMethod();
    FrameworkInfo info = FrameworkInfo.newBuilder()
        .setUser("").setName("every method").setFailoverTimeout(60).build();
    String id = first.useAll(driver(first, info, master, false, credential));

    // A second driver takes the framework over, as another process would.
    EveryMethod second = new EveryMethod();
    FrameworkInfo again = info.toBuilder().setId(FrameworkID.newBuilder().setValue(id)).build();
    second.comeBack(driver(second, again, master, true, credential), id);

    abortAndFail(info, master, credential);
    System.out.println("done");
  }

  static MesosSchedulerDriver driver(Scheduler scheduler, FrameworkInfo info, String master,
      boolean implicit, Credential credential) {
    return credential == null
        ? new MesosSchedulerDriver(scheduler, info, master, implicit)
        : new MesosSchedulerDriver(scheduler, info, master, implicit, credential);
  }

  /** Uses explicit acknowledgements, and leaves a task running. */
  String useAll(MesosSchedulerDriver driver) throws Exception {
    check(driver.stop() == DRIVER_NOT_STARTED, "stop before start");
    check(driver.reviveOffers() == DRIVER_NOT_STARTED, "revive before start");
    check(driver.join() == DRIVER_NOT_STARTED, "join before start");
    check(driver.start() == DRIVER_RUNNING, "start");
    check(driver.start() == DRIVER_RUNNING, "a second start");
    String id = next(events, "registered").split(" ")[1];

    Offer offer = next(offers, "an offer");
    check(driver.declineOffer(offer.getId(), SHORT) == DRIVER_RUNNING, "decline");
    offer = next(offers, "an offer after a short refusal");
    driver.launchTasks(offer.getId(), List.of(task("one", "exit 0", offer)), SHORT);
    await(driver, "one", TaskState.TASK_FINISHED);
    offer = next(offers, "an offer of what is left");
    driver.launchTasks(List.of(offer.getId()), List.of(task("two", "sleep 1000", offer)), SHORT);
    TaskStatus two = await(driver, "two", TaskState.TASK_RUNNING);
    offer = next(offers, "an offer beside a task");
    Offer.Operation launch = Offer.Operation.newBuilder()
        .setType(Offer.Operation.Type.LAUNCH)
        .setLaunch(Offer.Operation.Launch.newBuilder()
            .addTaskInfos(task("three", "sleep 1000", offer)))
        .build();
    driver.acceptOffers(List.of(offer.getId()), List.of(launch), LONG);
    await(driver, "three", TaskState.TASK_RUNNING);

    driver.reconcileTasks(List.of(two));
    while (next(updates, "an answer about task two").getReason()
        != TaskStatus.Reason.REASON_RECONCILIATION) { }
    driver.requestResources(List.of(Request.newBuilder().setSlaveId(two.getSlaveId()).build()));
    driver.killTask(two.getTaskId());
    await(driver, "two", TaskState.TASK_KILLED);
    talkToExecutor(driver);

    driver.suppressOffers();
    // Resources that were declined for an hour are offered again.
    for (Offer open; (open = offers.poll()) != null; ) driver.declineOffer(open.getId(), LONG);
    driver.reviveOffers();
    next(offers, "an offer after revive");

    System.out.println(id);
    System.in.read();
    check(driver.stop(true) == DRIVER_STOPPED, "stop for a failover");
    check(driver.join() == DRIVER_STOPPED, "join after stop");
    check(driver.killTask(two.getTaskId()) == DRIVER_STOPPED, "kill after stop");
    return id;
  }

  /** An executor in Java, on the same library. */
  void talkToExecutor(MesosSchedulerDriver driver) throws Exception {
    driver.reviveOffers();
    Offer offer = next(offers, "an offer for an executor");
    String library = "MESOS_NATIVE_JAVA_LIBRARY";
    CommandInfo command = CommandInfo.newBuilder()
        .setValue("exec java -cp '" + System.getProperty("java.class.path") + "' EveryExecutor")
        .setEnvironment(Environment.newBuilder().addVariables(Environment.Variable.newBuilder()
            .setName(library).setValue(System.getenv(library))))
        .build();
    // Its framework's id is filled in by the driver.
    ExecutorID id = ExecutorID.newBuilder().setValue("java").build();
    TaskInfo task = task("four", "", offer).toBuilder().clearCommand()
        .setExecutor(ExecutorInfo.newBuilder().setExecutorId(id).setCommand(command))
        .build();
    driver.launchTasks(List.of(offer.getId()), List.of(task), LONG);
    await(driver, "four", TaskState.TASK_RUNNING);
    driver.sendFrameworkMessage(id, offer.getSlaveId(), "hello".getBytes());
    check(next(events, "an answer").equals("message HELLO"), "the answer of the executor");
    driver.killTask(task.getTaskId());
    await(driver, "four", TaskState.TASK_KILLED);
  }

  /** Finds the running task and tears the framework down. Uses implicit acknowledgements. */
  void comeBack(MesosSchedulerDriver driver, String id) throws Exception {
    driver.start();
    check(next(events, "registered").equals("registered " + id), "the same framework");
    driver.reconcileTasks(List.of());
    TaskStatus three = next(updates, "the task of the first driver");
    check(three.getTaskId().getValue().equals("three"), "task three runs");
    check(three.getState() == TaskState.TASK_RUNNING, "task three runs");
    try {
      driver.acknowledgeStatusUpdate(three);
      check(false, "the driver acknowledges by itself");
    } catch (IllegalStateException expected) { }
    check(driver.stop() == DRIVER_STOPPED, "stop");
  }

  static void abortAndFail(FrameworkInfo info, String master, Credential credential)
      throws Exception {
    EveryMethod aborted = new EveryMethod();
    MesosSchedulerDriver driver = driver(aborted, info, master, true, credential);
    driver.start();
    next(aborted.events, "registered");
    check(driver.abort() == DRIVER_ABORTED, "abort");
    check(driver.join() == DRIVER_ABORTED, "join after abort");
    check(driver.stop() == DRIVER_ABORTED, "stop after abort");

    EveryMethod lost = new EveryMethod();
    driver = driver(lost, info, "no address", true, credential);
    driver.start();
    check(next(lost.events, "an error").contains("is not a list of masters"), "the reason");
    check(driver.join() == DRIVER_ABORTED, "join after an error");

    // Java's garbage collector may call this at any time.
    var finalize = MesosSchedulerDriver.class.getDeclaredMethod("finalize");
    finalize.setAccessible(true);
    finalize.invoke(driver);
    try {
      driver.abort();
      check(false, "it is finalized");
    } catch (IllegalStateException expected) { }

    // A framework that throws is not called again.
    EveryMethod broken = new EveryMethod() {
      @Override public void registered(SchedulerDriver driver, FrameworkID id, MasterInfo master) {
        throw new IllegalStateException("thrown on purpose");
      }
    };
    driver = driver(broken, info, master, true, credential);
    check(driver.run() == DRIVER_ABORTED, "aborted by an exception");
    driver.stop();
  }

  static TaskInfo task(String name, String command, Offer offer) {
    return TaskInfo.newBuilder()
        .setName(name)
        .setTaskId(TaskID.newBuilder().setValue(name))
        .setSlaveId(offer.getSlaveId())
        .setCommand(CommandInfo.newBuilder().setValue(command))
        .addResources(scalar("cpus", 0.1))
        .addResources(scalar("mem", 32))
        .build();
  }

  static Resource scalar(String name, double value) {
    return Resource.newBuilder().setName(name).setType(Value.Type.SCALAR)
        .setScalar(Value.Scalar.newBuilder().setValue(value)).build();
  }

  /** Acknowledges updates until this one comes. */
  TaskStatus await(SchedulerDriver driver, String task, TaskState state) throws Exception {
    while (true) {
      TaskStatus update = next(updates, task + " " + state);
      driver.acknowledgeStatusUpdate(update);
      if (update.getTaskId().getValue().equals(task) && update.getState() == state) return update;
    }
  }

  static <T> T next(BlockingQueue<T> queue, String what) throws Exception {
    T next = queue.poll(SECONDS, TimeUnit.SECONDS);
    check(next != null, "nothing came: " + what);
    return next;
  }

  static void check(boolean holds, String what) {
    if (!holds) {
      new AssertionError(what).printStackTrace();
      System.exit(1);
    }
  }

  @Override public void registered(SchedulerDriver driver, FrameworkID id, MasterInfo master) {
    events.add("registered " + id.getValue());
  }
  @Override public void reregistered(SchedulerDriver driver, MasterInfo master) {
    events.add("reregistered");
  }
  @Override public void resourceOffers(SchedulerDriver driver, List<Offer> all) {
    offers.addAll(all);
  }
  @Override public void offerRescinded(SchedulerDriver driver, OfferID id) {
    offers.removeIf(offer -> offer.getId().equals(id));
  }
  @Override public void statusUpdate(SchedulerDriver driver, TaskStatus status) {
    updates.add(status);
  }
  @Override public void frameworkMessage(
      SchedulerDriver driver, ExecutorID executor, SlaveID agent, byte[] data) {
    events.add("message " + new String(data));
  }
  @Override public void disconnected(SchedulerDriver driver) { events.add("disconnected"); }
  @Override public void slaveLost(SchedulerDriver driver, SlaveID agent) { }
  @Override public void executorLost(
      SchedulerDriver driver, ExecutorID executor, SlaveID agent, int status) { }
  @Override public void error(SchedulerDriver driver, String message) {
    events.add("error " + message);
  }
}
