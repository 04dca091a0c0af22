import java.io.File;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.charset.StandardCharsets;
import java.util.Collection;
import java.util.Collections;
import java.util.TreeMap;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Prints each setting that these jars declare: `java SettingNames.java ENGINE JAR...`.
 *
 * A second line has the major version from which only old indices may have the setting, if there is one.
 */
public class SettingNames {
    static final Pattern REMOVED = Pattern.compile("RemovedInV(\\d+)");
    static final TreeMap<String, String> names = new TreeMap<>();
    static Class<?> setting;

    public static void main(String[] words) throws Exception {
        URL[] jars = new URL[words.length - 1];
        for (int at = 1; at < words.length; at++) jars[at - 1] = new File(words[at]).toURI().toURL();
        ClassLoader loader = new URLClassLoader(jars, ClassLoader.getPlatformClassLoader());
        Thread.currentThread().setContextClassLoader(loader);
        String own = "org/" + words[0] + "/";
        setting = loader.loadClass("org." + words[0] + ".common.settings.Setting");
        try {
            loader.loadClass("org.elasticsearch.common.logging.LogConfigurator").getMethod("configureESLogging").invoke(null);
        } catch (ReflectiveOperationException absent) {
            // Only Elasticsearch 8 and later need it before a class can have a logger.
        }
        for (int at = 1; at < words.length; at++) {
            try (JarFile jar = new JarFile(words[at])) {
                for (JarEntry entry : Collections.list(jar.entries())) {
                    String path = entry.getName();
                    if (!path.startsWith(own) || !path.endsWith(".class")) continue;
                    String bytes = new String(jar.getInputStream(entry).readAllBytes(), StandardCharsets.ISO_8859_1);
                    if (bytes.contains(own + "common/settings/Setting;") || bytes.contains(own + "common/settings/Setting<")
                        || bytes.contains(own + "common/settings/Setting$")) {
                        read(path.substring(0, path.length() - ".class".length()).replace('/', '.'), loader);
                    }
                }
            }
        }
        names.forEach((name, major) -> {
            System.out.println("setting " + name);
            if (major != null) System.out.println("removed " + name + " " + major);
        });
        System.exit(0);
    }

    /** Collects the constants of a class, and what its functions such as `getAllSettings()` return. */
    static void read(String name, ClassLoader loader) {
        try {
            Class<?> type = Class.forName(name, false, loader);
            for (Field field : type.getDeclaredFields()) {
                boolean fits = setting.isAssignableFrom(field.getType()) || Collection.class.isAssignableFrom(field.getType());
                if (fits && Modifier.isStatic(field.getModifiers()) && field.trySetAccessible()) add(field.get(null));
            }
            for (Method method : type.getDeclaredMethods()) {
                boolean fits = method.getName().endsWith("ettings") && Collection.class.isAssignableFrom(method.getReturnType());
                if (fits && method.getParameterCount() == 0 && Modifier.isStatic(method.getModifiers()) && method.trySetAccessible()) {
                    add(method.invoke(null));
                }
            }
        } catch (ReflectiveOperationException | LinkageError | RuntimeException error) {
            System.out.println("unread " + name);
        }
    }

    static void add(Object found) throws ReflectiveOperationException {
        if (found instanceof Collection<?> several) {
            for (Object one : several) add(one);
        } else if (setting.isInstance(found)) {
            Matcher removed = REMOVED.matcher(setting.getMethod("getProperties").invoke(found).toString());
            names.put((String) setting.getMethod("getKey").invoke(found), removed.find() ? removed.group(1) : null);
        }
    }
}
