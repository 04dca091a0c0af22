import java.io.IOException;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;
import java.util.function.Supplier;
import org.elasticsearch.ResourceNotFoundException;
import org.elasticsearch.action.ActionListener;
import org.elasticsearch.action.datastreams.ModifyDataStreamsAction;
import org.elasticsearch.action.datastreams.ModifyDataStreamsAction.Request;
import org.elasticsearch.action.support.ActionFilters;
import org.elasticsearch.action.support.master.AcknowledgedResponse;
import org.elasticsearch.action.support.master.AcknowledgedTransportMasterNodeAction;
import org.elasticsearch.client.internal.node.NodeClient;
import org.elasticsearch.cluster.ClusterState;
import org.elasticsearch.cluster.ClusterStateUpdateTask;
import org.elasticsearch.cluster.block.ClusterBlockException;
import org.elasticsearch.cluster.block.ClusterBlockLevel;
import org.elasticsearch.cluster.metadata.IndexNameExpressionResolver;
import org.elasticsearch.cluster.metadata.MetadataDataStreamsService;
import org.elasticsearch.cluster.node.DiscoveryNodes;
import org.elasticsearch.cluster.service.ClusterService;
import org.elasticsearch.common.io.stream.NamedWriteableRegistry;
import org.elasticsearch.common.settings.*;
import org.elasticsearch.features.NodeFeature;
import org.elasticsearch.injection.guice.Inject;
import org.elasticsearch.plugins.ActionPlugin;
import org.elasticsearch.plugins.Plugin;
import org.elasticsearch.rest.*;
import org.elasticsearch.rest.action.RestToXContentListener;
import org.elasticsearch.tasks.Task;
import org.elasticsearch.transport.TransportService;

/**
 * The two data stream endpoints that a rebuild needs, for Elasticsearch 8.19. The test archive lacks their module.
 *
 * The server's own service validates and applies each change. A GET returns only the name and the backing indices.
 * For cleaning up, `POST _data_stream/_dissolve` on the master turns all backing indices into ordinary ones.
 */
public class DataStreamEndpoints extends Plugin implements ActionPlugin {
    private ClusterService cluster;

    @Override
    public Collection<?> createComponents(PluginServices services) {
        cluster = services.clusterService();
        return List.of();
    }

    @Override
    public Collection<ActionHandler<?, ?>> getActions() {
        return List.of(new ActionHandler<>(ModifyDataStreamsAction.INSTANCE, ModifyOnMaster.class));
    }

    @Override
    public Collection<RestHandler> getRestHandlers(
        Settings settings, NamedWriteableRegistry registry, RestController controller, ClusterSettings clusterSettings,
        IndexScopedSettings indexSettings, SettingsFilter filter, IndexNameExpressionResolver resolver,
        Supplier<DiscoveryNodes> nodes, Predicate<NodeFeature> features
    ) {
        return List.of(new Endpoints());
    }

    private class Endpoints extends BaseRestHandler {
        @Override
        public String getName() {
            return "data_stream_endpoints";
        }

        @Override
        public List<Route> routes() {
            return List.of(
                new Route(RestRequest.Method.GET, "/_data_stream/{name}"),
                new Route(RestRequest.Method.POST, "/_data_stream/_modify"),
                new Route(RestRequest.Method.POST, "/_data_stream/_dissolve")
            );
        }

        @Override
        protected RestChannelConsumer prepareRequest(RestRequest http, NodeClient client) throws IOException {
            var masterTimeout = RestUtils.getMasterNodeTimeout(http);
            if (http.method() == RestRequest.Method.GET) {
                String name = http.param("name");
                return channel -> channel.sendResponse(new RestResponse(RestStatus.OK, channel.newBuilder().map(read(name))));
            }
            if (http.path().endsWith("_dissolve")) {
                return channel -> cluster.submitUnbatchedStateUpdateTask("dissolve", new Dissolve(channel));
            }
            try (var body = http.contentParser()) {
                var change = Request.PARSER.parse(body, list -> new Request(masterTimeout, RestUtils.getAckTimeout(http), list));
                return channel -> client.execute(ModifyDataStreamsAction.INSTANCE, change, new RestToXContentListener<>(channel));
            }
        }

        private Map<String, Object> read(String name) {
            var stream = cluster.state().metadata().dataStreams().get(name);
            if (stream == null) {
                throw new ResourceNotFoundException("no data stream [" + name + "]");
            }
            var indices = stream.getIndices().stream().map(at -> Map.of("index_name", at.getName(), "index_uuid", at.getUUID()));
            return Map.of("data_streams", List.of(Map.of("name", name, "indices", indices.toList())));
        }
    }

    private static class Dissolve extends ClusterStateUpdateTask {
        private final ActionListener<AcknowledgedResponse> done;

        Dissolve(RestChannel channel) {
            done = new RestToXContentListener<>(channel);
        }

        @Override
        public ClusterState execute(ClusterState state) {
            return state.copyAndUpdateMetadata(metadata -> metadata.dataStreams(Map.of(), Map.of()));
        }

        @Override
        public void clusterStateProcessed(ClusterState before, ClusterState after) {
            done.onResponse(AcknowledgedResponse.TRUE);
        }

        @Override
        public void onFailure(Exception error) {
            done.onFailure(error);
        }
    }

    public static class ModifyOnMaster extends AcknowledgedTransportMasterNodeAction<Request> {
        private final MetadataDataStreamsService service;

        @Inject
        public ModifyOnMaster(TransportService transport, ClusterService cluster, ActionFilters filters, MetadataDataStreamsService service) {
            super(ModifyDataStreamsAction.NAME, transport, cluster, cluster.threadPool(), filters, Request::new, cluster.threadPool().generic());
            this.service = service;
        }

        @Override
        protected void masterOperation(Task task, Request change, ClusterState state, ActionListener<AcknowledgedResponse> done) {
            service.modifyDataStream(change, done);
        }

        @Override
        protected ClusterBlockException checkBlock(Request change, ClusterState state) {
            return state.blocks().globalBlockedException(ClusterBlockLevel.METADATA_WRITE);
        }
    }
}
