package counterpart;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.netflix.eureka.server.EnableEurekaServer;

/** Runs a Eureka server if the first argument is "server", and otherwise a client. */
@EnableAutoConfiguration
public class App {
    @EnableAutoConfiguration
    @EnableEurekaServer
    public static class Server {}

    public static void main(String[] words) {
        SpringApplication.run(words[0].equals("server") ? Server.class : App.class, words);
    }
}
