import java.lang.reflect.Proxy;
import java.util.*;
import java.util.concurrent.*;
import org.apache.mesos.*;
import org.apache.mesos.Protos.*;
import org.apache.mesos.scheduler.Protos.OfferConstraints;

/**
 * Changes its roles after it has registered, as Marathon does, and prints the role of each offer.
 * A line on stdin makes it send an invalid update.
 */
public class Updating {
  static final CompletableFuture<FrameworkID> id = new CompletableFuture<>();
  static final CompletableFuture<Void> offered = new CompletableFuture<>();
  static int offers;

  public static void main(String[] arguments) throws Exception {
    FrameworkInfo.Builder info = FrameworkInfo.newBuilder()
        .setUser("").setName("updating").setFailoverTimeout(600).addRoles("first").addRoles("second");
    info.addCapabilitiesBuilder().setType(FrameworkInfo.Capability.Type.MULTI_ROLE);
    Scheduler scheduler = (Scheduler) Proxy.newProxyInstance(
        Updating.class.getClassLoader(), new Class<?>[] {Scheduler.class},
        (self, method, values) -> called(method.getName(), values));
    MesosSchedulerDriver driver =
        new MesosSchedulerDriver(scheduler, info.build(), List.of("first"), arguments[0]);
    driver.start();
    info.setId(id.get());
    offered.get();
    info.clearRoles().addAllRoles(List.of("first", "picky", "third"));
    driver.updateFrameworkWithConstraints(
        info.build(), List.of("first"), new OfferConstraints("picky"));
    driver.suppressOffers(List.of());
    new Scanner(System.in).nextLine();
    driver.updateFramework(info.addRoles("not a role").build(), List.of());
    driver.join();
    Thread.sleep(Long.MAX_VALUE);
  }

  static Object called(String callback, Object[] values) {
    if (callback.equals("registered")) {
      id.complete((FrameworkID) values[1]);
    } else if (callback.equals("resourceOffers")) {
      Offer offer = (Offer) ((List<?>) values[1]).get(0);
      System.out.println("> offer " + ++offers + " " + offer.getAllocationInfo().getRole());
      offered.complete(null);
    } else if (callback.equals("error")) {
      System.out.println("> error " + values[1]);
    }
    return null;
  }
}
