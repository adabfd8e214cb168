package org.apache.mesos;

import java.util.Collection;
import org.apache.mesos.Protos.*;
import org.apache.mesos.scheduler.Protos.OfferConstraints;

/** The fields and newer native methods of the class in Mesos 1.11. The tests' jar is Mesos 1.4. */
public class MesosSchedulerDriver {
  static {
    MesosNativeLibrary.load();
  }

  private final Scheduler scheduler;
  private final FrameworkInfo framework;
  private final Collection<String> suppressedRoles;
  private final String master;
  private final boolean implicitAcknowledgements = true;
  private final Credential credential = null;
  private long __driver;

  public MesosSchedulerDriver(
      Scheduler scheduler, FrameworkInfo framework, Collection<String> suppressed, String master) {
    this.scheduler = scheduler;
    this.framework = framework;
    this.suppressedRoles = suppressed;
    this.master = master;
    initialize();
  }

  protected native void initialize();

  public native Status start();

  public native Status join();

  public native Status suppressOffers(Collection<String> roles);

  public native Status updateFramework(FrameworkInfo framework, Collection<String> suppressed);

  public native Status updateFrameworkWithConstraints(
      FrameworkInfo framework, Collection<String> suppressed, OfferConstraints constraints);
}
