// A Jedis worker for scripts/check/cluster-clients, which documents the output format.
//
//   java -cp CLASSPATH Worker.java NAME PORT

import java.util.List;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisCluster;
import redis.clients.jedis.exceptions.JedisException;

public class Worker {
    static final int SETS = 200;
    static final String SCRIPT = "return redis.call('SISMEMBER', KEYS[1], ARGV[1])";

    public static void main(String[] args) throws Exception {
        try (var client = new JedisCluster(new HostAndPort("127.0.0.1", Integer.parseInt(args[1])))) {
            for (int round = 0; System.in.available() == 0 && !System.out.checkError(); round++) {
                String key = args[0] + ":" + round % SETS, member = Integer.toString(round);
                try {
                    client.sadd(key, member);
                    boolean found = client.eval(SCRIPT, List.of(key), List.of(member)).equals(1L);
                    System.out.println((found ? "ok " : "missing ") + member);
                } catch (JedisException error) {
                    System.out.println("error " + error);
                }
                Thread.sleep(5);
            }
            // Jedis scans replicas too, so keys repeat.
            var keys = client.scanIteration(100, args[0] + ":*").collect(new java.util.HashSet<>());
            System.out.println("keys " + keys.size());
        }
    }
}
