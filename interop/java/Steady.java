import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import io.etcd.jetcd.watch.WatchResponse;
import io.grpc.stub.StreamObserver;
import java.io.File;
import java.io.FileOutputStream;
import java.io.IOException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.Stream;

/**
 * Tests jetcd across member failures until standard input closes. A single long-lived client puts unique
 * keys, watches them from the first revision, and keeps a lease alive.
 *
 * <p>Usage: Steady HOST:PORT,HOST:PORT,... FILE CA CERTIFICATE KEY USER PASSWORD. Each acknowledged key is appended to the file, and
 * holds "value of KEY". The exit status is 0 if the watch saw each version of each key once and in order, and the lease never expired.
 */
final class Steady {
    private static final String PREFIX = "load/jetcd/";
    private static final String LEASED = "steady/jetcd";
    private static final long LEASE_SECONDS = 20;
    private static final long CALL_SECONDS = 5;
    /** The timeout for operations to complete after the last fault, even on a slow machine. */
    private static final long SETTLE_SECONDS = 300;

    private final AtomicReference<String> firstFailure = new AtomicReference<>();
    /** The number of events per key, and the revision of the last event. */
    private final Map<String, Long> seen = new HashMap<>();
    private long last;
    private final Queue<String> watchErrors = new ConcurrentLinkedQueue<>();

    public static void main(String[] arguments) throws Exception {
        new Steady().run(arguments);
        System.exit(0);
    }

    private void run(String[] arguments) throws Exception {
        String[] endpoints = Stream.of(arguments[0].split(",")).map(at -> "https://" + at).toArray(String[]::new);
        Client client = Client.builder().endpoints(endpoints).user(bytes(arguments[5])).password(bytes(arguments[6]))
            .sslContext(ssl -> ssl.trustManager(new File(arguments[2])).keyManager(new File(arguments[3]), new File(arguments[4])))
            .build();
        WatchOption all = WatchOption.builder().isPrefix(true).withRevision(1).build();
        client.getWatchClient().watch(bytes(PREFIX), all,
            // jetcd reports a broken connection as an error or a completion. The events show whether it
            // resumed.
            Watch.listener(this::recordEvents, error -> watchErrors.add(error.getMessage() + " (" + error.getCause() + ")"), () -> {}));
        long lease = until("a lease", () -> client.getLeaseClient().grant(LEASE_SECONDS).get(CALL_SECONDS, SECONDS).getID());
        PutOption leased = PutOption.builder().withLeaseId(lease).build();
        until("a leased key", () -> client.getKVClient().put(bytes(LEASED), bytes("x"), leased).get(CALL_SECONDS, SECONDS));
        client.getLeaseClient().keepAlive(lease, new StreamObserver<>() {
            @Override public void onNext(LeaseKeepAliveResponse response) {}
            @Override public void onError(Throwable error) {}
            @Override public void onCompleted() { fail("jetcd considers the lease expired"); }
        });
        int[] counts = put(client, arguments[1]);

        String end = PREFIX + "end";
        long head = until("a last put", () ->
            client.getKVClient().put(bytes(end), bytes("value of " + end)).get(CALL_SECONDS, SECONDS).getHeader().getRevision());
        awaitRevision(head);
        GetOption range = GetOption.builder().isPrefix(true).withRevision(head).build();
        List<KeyValue> stored = until("all keys", () ->
            client.getKVClient().get(bytes(PREFIX), range).get(CALL_SECONDS, SECONDS).getKvs());
        synchronized (this) {
            for (KeyValue pair : stored) {
                String key = pair.getKey().toString(UTF_8);
                if (seen.getOrDefault(key, 0L) != pair.getVersion()) {
                    fail("the watch saw " + seen.get(key) + " of " + pair.getVersion() + " versions of " + key);
                }
            }
        }
        long leasedKeys = until("the leased key", () -> client.getKVClient().get(bytes(LEASED)).get(CALL_SECONDS, SECONDS).getCount());
        if (leasedKeys != 1) {
            fail("a lease that was kept alive expired");
        }
        check();
        System.out.printf("jetcd: %d puts acknowledged, %d without a response; %d keys watched%n", counts[0], counts[1], stored.size());
    }

    /** Puts until standard input closes, and at least once. */
    private int[] put(Client client, String file) throws IOException {
        int[] counts = new int[2];
        Thread input = new Thread(() -> {
            try {
                System.in.readAllBytes();
            } catch (IOException error) {
                fail("standard input: " + error);
            }
        });
        input.start();
        long begin = System.nanoTime();
        try (FileOutputStream acknowledged = new FileOutputStream(file, true)) {
            while (input.isAlive() || counts[0] == 0 && System.nanoTime() - begin < SECONDS.toNanos(SETTLE_SECONDS)) {
                String key = PREFIX + (counts[0] + counts[1]);
                try {
                    client.getKVClient().put(bytes(key), bytes("value of " + key)).get(CALL_SECONDS, SECONDS);
                    counts[0]++;
                    // Use a single write per line, because other processes append to the same file.
                    acknowledged.write((key + "\n").getBytes(UTF_8));
                } catch (Exception error) { // After any error, the outcome is unknown.
                    counts[1]++;
                }
            }
        }
        return counts;
    }

    private synchronized void recordEvents(WatchResponse response) {
        for (WatchEvent event : response.getEvents()) {
            KeyValue pair = event.getKeyValue();
            String key = pair.getKey().toString(UTF_8);
            long version = seen.merge(key, 1L, Long::sum);
            if (pair.getModRevision() <= last || pair.getVersion() != version) {
                fail("the watch saw version " + pair.getVersion() + " of " + key + " at revision " + pair.getModRevision()
                    + ", having seen " + (version - 1) + " and revision " + last);
            }
            last = pair.getModRevision();
        }
        notifyAll();
    }

    private synchronized void awaitRevision(long head) throws InterruptedException {
        long deadline = System.nanoTime() + SECONDS.toNanos(SETTLE_SECONDS);
        while (last < head) {
            check();
            if (System.nanoTime() > deadline) {
                fail("the watch saw events up to revision " + last + ", not to " + head + "; errors: " + watchErrors);
            }
            wait(SECONDS.toMillis(1));
        }
    }

    private interface Call<T> {
        T make() throws Exception;
    }

    /** Retries a call until it succeeds or the timeout expires. */
    private <T> T until(String what, Call<T> call) throws Exception {
        long deadline = System.nanoTime() + SECONDS.toNanos(SETTLE_SECONDS);
        while (true) {
            try {
                return call.make();
            } catch (Exception error) {
                if (System.nanoTime() > deadline) {
                    throw new Exception("no response: " + what, error);
                }
                Thread.sleep(100);
            }
        }
    }

    private void fail(String what) {
        firstFailure.compareAndSet(null, what);
    }

    private void check() {
        if (firstFailure.get() != null) {
            System.err.println("jetcd: " + firstFailure.get());
            System.exit(1);
        }
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }
}
