import java.io.BufferedReader;
import java.io.InputStreamReader;

/** Runs one of Kafka's tools for each line of input, which has the tool's class and its arguments. */
class Tools {
    public static void main(String[] arguments) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "error");
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; System.out.println("== done")) {
            String[] command = line.split(" ", 2);
            Class.forName("org.apache.kafka.tools." + command[0])
                .getMethod("main", String[].class)
                .invoke(null, (Object) command[1].split(" "));
        }
    }
}
