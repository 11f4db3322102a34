// jetcd against the endpoint in args[0]; exits 0 where everything is as it should be.
import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Lease;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.auth.Permission;
import io.etcd.jetcd.common.exception.CompactedException;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.election.LeaderKey;
import io.etcd.jetcd.election.NoLeaderException;
import io.etcd.jetcd.kv.GetResponse;
import io.etcd.jetcd.kv.TxnResponse;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import io.etcd.jetcd.watch.WatchResponse;
import io.grpc.stub.StreamObserver;
import java.io.ByteArrayOutputStream;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

public final class JetcdClient {
  private static final int SOON_S = 30;
  private static final ByteSequence ROOT = bytes("root");
  private static final ByteSequence ALICE = bytes("alice");

  public static void main(String[] args) throws Exception {
    String endpoint = args[0];
    try (Client client = Client.builder().endpoints(endpoint).build()) {
      keys(client);
      namespaces(endpoint);
      transactions(client);
      watches(client);
      leases(client);
      locks(client);
      elections(client);
      maintenance(client, endpoint);
      cluster(client);
      users(client, endpoint);
    }
    System.exit(0);
  }

  private static void keys(Client client) throws Exception {
    var kv = client.getKVClient();
    long first = done(kv.put(bytes("k/1"), bytes("one"))).getHeader().getRevision();
    done(kv.put(bytes("k/2"), bytes("two")));
    var replaced = done(kv.put(bytes("k/1"), bytes("uno"), PutOption.builder().withPrevKV().build()));
    equal(text(replaced.getPrevKv().getValue()), "one");
    var prefix = GetOption.builder().isPrefix(true);
    var listed = done(kv.get(bytes("k/"), prefix.withSortField(GetOption.SortTarget.KEY)
        .withSortOrder(GetOption.SortOrder.DESCEND).build()));
    equal(listed.getKvs().stream().map(KeyValue::getKey).map(JetcdClient::text).toList(), List.of("k/2", "k/1"));
    equal(listed.getCount(), 2L);
    GetResponse limited = done(kv.get(bytes("k/"), GetOption.builder().isPrefix(true).withLimit(1).build()));
    equal(limited.isMore(), true);
    GetResponse old = done(kv.get(bytes("k/1"), GetOption.builder().withRevision(first).build()));
    equal(text(old.getKvs().get(0).getValue()), "one");
    equal(done(kv.get(bytes("k/"), GetOption.builder().isPrefix(true).withCountOnly(true).build())).getCount(), 2L);
    var gone = done(kv.delete(bytes("k/"), DeleteOption.builder().isPrefix(true).withPrevKV(true).build()));
    equal(gone.getDeleted(), 2L);
    equal(text(gone.getPrevKvs().get(0).getValue()), "uno");
    done(kv.compact(gone.getHeader().getRevision()));
    var compacted = fails(kv.get(bytes("k/1"), GetOption.builder().withRevision(first).build()));
    equal(compacted.getMessage().contains("required revision has been compacted"), true);
  }

  private static void namespaces(String endpoint) throws Exception {
    try (Client plain = Client.builder().endpoints(endpoint).build();
        Client within = Client.builder().endpoints(endpoint).namespace(bytes("ns/")).build()) {
      done(within.getKVClient().put(bytes("k"), bytes("v")));
      equal(text(done(plain.getKVClient().get(bytes("ns/k"))).getKvs().get(0).getValue()), "v");
      equal(text(done(within.getKVClient().get(bytes("k"))).getKvs().get(0).getKey()), "k");
    }
  }

  private static void transactions(Client client) throws Exception {
    var kv = client.getKVClient();
    var get = GetOption.DEFAULT;
    var put = PutOption.DEFAULT;
    var missing = new Cmp(bytes("t"), Cmp.Op.EQUAL, CmpTarget.version(0));
    TxnResponse made = done(kv.txn().If(missing).Then(Op.put(bytes("t"), bytes("1"), put)).commit());
    equal(made.isSucceeded(), true);
    TxnResponse refused = done(kv.txn().If(missing).Then(Op.put(bytes("t"), bytes("2"), put))
        .Else(Op.get(bytes("t"), get)).commit());
    equal(refused.isSucceeded(), false);
    equal(text(refused.getGetResponses().get(0).getKvs().get(0).getValue()), "1");
    var greater = new Cmp(bytes("t"), Cmp.Op.GREATER, CmpTarget.value(bytes("0")));
    var inner = Op.txn(new Cmp[] {greater}, new Op[] {Op.delete(bytes("t"), DeleteOption.DEFAULT)}, new Op[] {});
    TxnResponse nested = done(kv.txn().Then(inner).commit());
    equal(nested.getTxnResponses().get(0).getDeleteResponses().get(0).getDeleted(), 1L);
  }

  private static void watches(Client client) throws Exception {
    var kv = client.getKVClient();
    long before = done(kv.put(bytes("w/0"), bytes("0"))).getHeader().getRevision();
    BlockingQueue<WatchResponse> heard = new LinkedBlockingQueue<>();
    var option = WatchOption.builder().isPrefix(true).withRevision(before).withPrevKV(true).withCreateNotify(false).build();
    try (Watch.Watcher ignored = client.getWatchClient().watch(bytes("w/"), option, heard::add)) {
      equal(text(events(heard, 1).get(0).getKeyValue().getValue()), "0");
      done(kv.txn().Then(Op.put(bytes("w/1"), bytes("1"), PutOption.DEFAULT),
          Op.delete(bytes("w/0"), DeleteOption.DEFAULT)).commit());
      List<WatchEvent> both = events(heard, 2);
      equal(both.get(0).getEventType(), WatchEvent.EventType.PUT);
      equal(both.get(1).getEventType(), WatchEvent.EventType.DELETE);
      equal(text(both.get(1).getPrevKV().getValue()), "0");
      client.getWatchClient().requestProgress();
      WatchResponse progress = heard.poll(SOON_S, TimeUnit.SECONDS);
      equal(progress != null && progress.getEvents().isEmpty(), true);
    }
    done(kv.compact(done(kv.put(bytes("w/2"), bytes("2"))).getHeader().getRevision()));
    CompletableFuture<Throwable> lost = new CompletableFuture<>();
    var late = WatchOption.builder().withRevision(before).build();
    try (Watch.Watcher ignored = client.getWatchClient().watch(bytes("w/1"), late, response -> { }, lost::complete)) {
      equal(done(lost) instanceof CompactedException, true);
    }
  }

  private static List<WatchEvent> events(BlockingQueue<WatchResponse> heard, int count) throws Exception {
    WatchResponse response = Objects.requireNonNull(heard.poll(SOON_S, TimeUnit.SECONDS), "no event");
    equal(response.getEvents().size(), count);
    return response.getEvents();
  }

  private static void leases(Client client) throws Exception {
    Lease lease = client.getLeaseClient();
    long id = done(lease.grant(60)).getID();
    done(client.getKVClient().put(bytes("l"), bytes("v"), PutOption.builder().withLeaseId(id).build()));
    var told = done(lease.timeToLive(id, LeaseOption.builder().withAttachedKeys().build()));
    equal(told.getGrantedTTL(), 60L);
    equal(told.getKeys(), List.of(bytes("l")));
    equal(done(lease.keepAliveOnce(id)).getTTL(), 60L);
    CompletableFuture<Long> renewed = new CompletableFuture<>();
    try (var ignored = lease.keepAlive(id, new StreamObserver<LeaseKeepAliveResponse>() {
      @Override public void onNext(LeaseKeepAliveResponse response) { renewed.complete(response.getTTL()); }
      @Override public void onError(Throwable error) { renewed.completeExceptionally(error); }
      @Override public void onCompleted() { }
    })) {
      equal(done(renewed), 60L);
    }
    done(lease.revoke(id));
    equal(done(client.getKVClient().get(bytes("l"))).getCount(), 0L);
    equal(done(lease.timeToLive(id, LeaseOption.DEFAULT)).getTTL(), -1L);
    equal(fails(lease.revoke(id)).getMessage().contains("requested lease not found"), true);
  }

  private static void locks(Client client) throws Exception {
    long first = done(client.getLeaseClient().grant(60)).getID();
    long second = done(client.getLeaseClient().grant(60)).getID();
    ByteSequence key = done(client.getLockClient().lock(bytes("lock"), first)).getKey();
    equal(text(key), "lock/" + Long.toHexString(first));
    var waits = client.getLockClient().lock(bytes("lock"), second);
    equal(waits.isDone(), false);
    done(client.getLockClient().unlock(key));
    equal(text(done(waits).getKey()), "lock/" + Long.toHexString(second));
    done(client.getLeaseClient().revoke(first));
    done(client.getLeaseClient().revoke(second));
  }

  private static void elections(Client client) throws Exception {
    Election election = client.getElectionClient();
    long lease = done(client.getLeaseClient().grant(60)).getID();
    BlockingQueue<String> leaders = new LinkedBlockingQueue<>();
    LeaderKey won = done(election.campaign(bytes("seat"), lease, bytes("me"))).getLeader();
    equal(text(done(election.leader(bytes("seat"))).getKv().getValue()), "me");
    election.observe(bytes("seat"), new Election.Listener() {
      @Override public void onNext(LeaderResponse response) { leaders.add(text(response.getKv().getValue())); }
      @Override public void onError(Throwable error) { leaders.add("error: " + error); }
      @Override public void onCompleted() { }
    });
    equal(leaders.poll(SOON_S, TimeUnit.SECONDS), "me");
    done(election.proclaim(won, bytes("still me")));
    equal(leaders.poll(SOON_S, TimeUnit.SECONDS), "still me");
    done(election.resign(won));
    equal(fails(election.leader(bytes("seat"))) instanceof NoLeaderException, true);
    done(client.getLeaseClient().revoke(lease));
  }

  private static void maintenance(Client client, String endpoint) throws Exception {
    var maintenance = client.getMaintenanceClient();
    var status = done(maintenance.statusMember(endpoint));
    equal(status.getLeader(), status.getHeader().getMemberId());
    equal(status.getVersion().split("\\.").length, 3);
    equal(done(maintenance.hashKV(endpoint, 0)).getHash() != 0, true);
    equal(done(maintenance.listAlarms()).getAlarms(), List.of());
    done(maintenance.defragmentMember(endpoint));
    ByteArrayOutputStream file = new ByteArrayOutputStream();
    equal(done(maintenance.snapshot(file)), (long) file.size());
    equal(file.size() % 512, 32); // a database in pages, and its SHA-256
  }

  private static void cluster(Client client) throws Exception {
    equal(done(client.getClusterClient().listMember()).getMembers().size(), 1);
  }

  private static void users(Client client, String endpoint) throws Exception {
    var auth = client.getAuthClient();
    for (ByteSequence user : List.of(ROOT, ALICE)) {
      done(auth.userAdd(user, bytes("secret")));
    }
    done(auth.roleAdd(ROOT));
    done(auth.roleAdd(bytes("reader")));
    done(auth.roleGrantPermission(bytes("reader"), bytes("a"), bytes("b"), Permission.Type.READ));
    equal(done(auth.roleGet(bytes("reader"))).getPermissions().get(0).getPermType(), Permission.Type.READ);
    done(auth.userGrantRole(ROOT, ROOT));
    done(auth.userGrantRole(ALICE, bytes("reader")));
    done(auth.authEnable());
    try (Client root = as(ROOT, endpoint); Client alice = as(ALICE, endpoint)) {
      done(root.getKVClient().put(bytes("a/1"), bytes("v")));
      equal(text(done(alice.getKVClient().get(bytes("a/1"))).getKvs().get(0).getValue()), "v");
      equal(fails(alice.getKVClient().put(bytes("a/1"), bytes("w"))).getMessage().contains("permission denied"), true);
      equal(fails(alice.getKVClient().get(bytes("c"))).getMessage().contains("permission denied"), true);
      done(root.getAuthClient().authDisable());
    }
  }

  private static Client as(ByteSequence user, String endpoint) {
    return Client.builder().endpoints(endpoint).user(user).password(bytes("secret")).build();
  }

  private static <T> T done(CompletableFuture<T> future) throws Exception {
    return future.get(SOON_S, TimeUnit.SECONDS);
  }

  private static Throwable fails(CompletableFuture<?> future) throws Exception {
    try {
      throw new AssertionError("expected an error, got: " + done(future));
    } catch (ExecutionException error) {
      return error.getCause();
    }
  }

  private static void equal(Object got, Object expected) {
    if (!Objects.equals(got, expected)) {
      throw new AssertionError("got " + got + ", expected " + expected);
    }
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  private static String text(ByteSequence bytes) {
    return bytes.toString(UTF_8);
  }
}
