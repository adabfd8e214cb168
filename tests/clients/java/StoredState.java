import java.util.*;
import java.util.concurrent.*;
import org.apache.mesos.state.*;
import org.apache.zookeeper.*;

/**
 * Checks ZooKeeperState against a real server, which ZooKeeper's own client reads and writes too.
 *
 *     java -ea -cp mesos.jar:zookeeper.jar:. StoredState HOST:PORT
 */
public class StoredState {
  /** An entry as libmesos stores it: name, UUID and value. */
  static final String OLD = "\n\003old\022\0200123456789abcdef\032\004data";

  public static void main(String[] arguments) throws Exception {
    State state = new ZooKeeperState(arguments[0], 10, TimeUnit.SECONDS, "/chronos/state/");
    assert !state.names().get().hasNext();
    Variable empty = state.fetch("job").get();
    assert empty.value().length == 0;
    Variable first = state.store(empty.mutate(new byte[] {1})).get();
    assert state.store(empty.mutate(new byte[] {2})).get() == null : "a stale version was stored";
    Variable large = state.store(first.mutate(new byte[1_000_000])).get();
    assert state.fetch("job").get().value().length == 1_000_000;
    fails(state.store(large.mutate(new byte[1 << 20])), "stores at most");
    assert !state.expunge(first).get() && state.expunge(large).get() && !state.expunge(large).get();

    ZooKeeper raw = new ZooKeeper(arguments[0], 30_000, event -> {});
    raw.create("/chronos/state/old", OLD.getBytes(), ZooDefs.Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
    raw.create("/chronos/state/junk", null, ZooDefs.Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
    Variable old = state.fetch("old").get();
    assert new String(old.value()).equals("data");
    state.store(old.mutate("more".getBytes())).get();
    String stored = new String(raw.getData("/chronos/state/old", false, null), "ISO-8859-1");
    assert stored.matches("(?s)\n\003old\022\020.{16}\032\004more") : stored;
    raw.close();
    fails(state.fetch("junk"), "does not contain a variable");
    List<String> names = new ArrayList<>();
    state.names().get().forEachRemaining(names::add);
    assert names.equals(List.of("junk", "old")) : names;

    byte[] password = "user:secret".getBytes();
    State owner = new ZooKeeperState(arguments[0], 10, TimeUnit.SECONDS, "/chronos/state", "digest", password);
    Variable owned = owner.store(owner.fetch("owned").get()).get();
    fails(state.store(owned), "not authorized");

    System.out.println("> stop the server");
    new Scanner(System.in).nextLine();
    Future<Variable> pending = owner.store(owned.mutate(new byte[] {3}));
    try {
      pending.get(200, TimeUnit.MILLISECONDS);
      throw new AssertionError("stored without a server");
    } catch (TimeoutException expected) {
      assert !pending.isDone() && !pending.cancel(true) && !pending.isCancelled();
    }
    System.out.println("> start the server");
    assert pending.get().value()[0] == 3 && state.fetch("owned").get().value()[0] == 3;
  }

  static void fails(Future<?> future, String cause) throws InterruptedException {
    try {
      future.get();
      throw new AssertionError("expected: " + cause);
    } catch (ExecutionException error) {
      assert error.getMessage().contains(cause) : error;
    }
  }
}
