import java.util.Scanner;
import java.util.concurrent.CountDownLatch;
import org.apache.mesos.v1.Protos.*;
import org.apache.mesos.v1.scheduler.*;
import org.apache.mesos.v1.scheduler.Protos.Call;
import org.apache.mesos.v1.scheduler.Protos.Event;

/**
 * Launches one task through V0Mesos or V1Mesos. A line on stdin makes it kill the task and exit.
 *
 *     java -cp mesos.jar:. VersionOne V0Mesos|V1Mesos MASTERS
 */
public class VersionOne implements Scheduler {
  static final TaskID TASK = TaskID.newBuilder().setValue("web").build();
  final CountDownLatch killed = new CountDownLatch(1);
  volatile FrameworkInfo info =
      FrameworkInfo.newBuilder().setUser(System.getProperty("user.name")).setName("v1")
          .setFailoverTimeout(600).build();
  int subscriptions;
  boolean launched;

  public static void main(String[] arguments) throws Exception {
    VersionOne scheduler = new VersionOne();
    Mesos mesos = arguments[0].equals("V0Mesos")
        ? new V0Mesos(scheduler, scheduler.info, arguments[1])
        : new V1Mesos(scheduler, arguments[1]);
    new Scanner(System.in).nextLine();
    mesos.send(scheduler.call(Call.Type.KILL).setKill(Call.Kill.newBuilder().setTaskId(TASK)).build());
    scheduler.killed.await();
    mesos.reconnect();
  }

  Call.Builder call(Call.Type type) {
    Call.Builder call = Call.newBuilder().setType(type);
    return info.hasId() ? call.setFrameworkId(info.getId()) : call;
  }

  public void connected(Mesos mesos) {
    Call subscribe = call(Call.Type.SUBSCRIBE)
        .setSubscribe(Call.Subscribe.newBuilder().setFrameworkInfo(info)).build();
    // Frameworks repeat this call until it succeeds.
    mesos.send(subscribe);
    mesos.send(subscribe);
  }

  public void disconnected(Mesos mesos) {
    System.out.println("> disconnected");
  }

  public void received(Mesos mesos, Event event) {
    if (event.hasSubscribed()) {
      info = info.toBuilder().setId(event.getSubscribed().getFrameworkId()).build();
      System.out.println("> subscribed " + ++subscriptions + " " + info.getId().getValue());
    } else if (event.hasOffers()) {
      offered(mesos, event.getOffers().getOffers(0));
    } else if (event.hasUpdate()) {
      updated(mesos, event.getUpdate().getStatus());
    }
  }

  void offered(Mesos mesos, Offer offer) {
    Call.Accept.Builder accept = Call.Accept.newBuilder().addOfferIds(offer.getId());
    if (!launched) {
      launched = true;
      accept.addOperationsBuilder().setType(Offer.Operation.Type.LAUNCH).getLaunchBuilder()
          .addTaskInfosBuilder().setName("web").setTaskId(TASK).setAgentId(offer.getAgentId())
          .addAllResources(offer.getResourcesList())
          .setCommand(CommandInfo.newBuilder().setValue("sleep 1000"));
    }
    mesos.send(call(Call.Type.ACCEPT).setAccept(accept).build());
  }

  void updated(Mesos mesos, TaskStatus status) {
    System.out.println("> " + status.getState());
    if (status.hasUuid()) {
      Call.Acknowledge.Builder acknowledge = Call.Acknowledge.newBuilder()
          .setAgentId(status.getAgentId()).setTaskId(TASK).setUuid(status.getUuid());
      mesos.send(call(Call.Type.ACKNOWLEDGE).setAcknowledge(acknowledge).build());
    }
    if (status.getState() == TaskState.TASK_KILLED) {
      killed.countDown();
    }
  }
}
