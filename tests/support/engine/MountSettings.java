import java.util.List;
import java.util.stream.Stream;
import org.elasticsearch.common.settings.Setting;
import org.elasticsearch.plugins.Plugin;
import org.elasticsearch.snapshots.SearchableSnapshotsSettings;

/** Lets an index name its snapshot as a mounted one does. The test archive lacks the module that mounts indices. */
public class MountSettings extends Plugin {
    @Override
    public List<Setting<?>> getSettings() {
        return Stream.of(
            SearchableSnapshotsSettings.SEARCHABLE_SNAPSHOTS_REPOSITORY_NAME_SETTING_KEY,
            SearchableSnapshotsSettings.SEARCHABLE_SNAPSHOTS_SNAPSHOT_NAME_SETTING_KEY,
            SearchableSnapshotsSettings.SEARCHABLE_SNAPSHOTS_SNAPSHOT_UUID_SETTING_KEY
        ).<Setting<?>>map(key -> Setting.simpleString(key, Setting.Property.IndexScope)).toList();
    }
}
