#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;
using System.Runtime.CompilerServices;
using System.Threading;
using System.Threading.Tasks;
using Anchorhold.Api;
using Newtonsoft.Json.Linq;

namespace Anchorhold
{
    /// <summary>
    /// A client of one cluster, which threads may share. A call is retried on other nodes until its timeout, and a write
    /// takes effect once however often it is sent. Failed calls throw an <see cref="AnchorholdException"/>. A write that is
    /// canceled may have been applied. Every id may be "alias:" followed by an anchor's alias.
    /// </summary>
    public sealed class AnchorholdClient : IDisposable
    {
        private const int JpegQuality = 70;
        private const string FormatPrefix = "format-";
        private static readonly Method<JObject, ServerInfo> GetServerInfo = new("/anchorhold.admin.v1.ClusterService/GetServerInfo", false);

        private readonly Transport transport;
        private readonly JpegEncoder? encode;

        /// <summary>Checks the options. Connections are opened by the first call.</summary>
        public AnchorholdClient(ClientOptions options) => (transport, encode) = (new Transport(options), options.EncodeJpeg);

        /// <summary>Calls one of <see cref="Methods"/>. A write without a request id gets one.</summary>
        public Task<TResponse> CallAsync<TRequest, TResponse>(
            Method<TRequest, TResponse> method, TRequest request, CancellationToken cancel = default) where TRequest : class
        {
            var (message, requestId) = ((object)request, (string?)null);
            if (method.Writes)
            {
                var tree = Json.Tree(request);
                requestId = (string?)tree["requestId"] is { Length: > 0 } given ? given : Guid.NewGuid().ToString();
                (tree["requestId"], message) = (requestId, tree);
            }
            return new Attempts(transport, method.Path, Json.Write(message), requestId).RunAsync(
                async (response, _, attempt) => Json.Read<TResponse>(await Attempts.BodyAsync(response, attempt).ConfigureAwait(false)),
                cancel);
        }

        /// <summary>Creates an anchor. Pass a request id only to repeat a write after an unknown outcome or a crash.</summary>
        public async Task<Anchor> CreateAnchorAsync(Anchor anchor, string? requestId = null, CancellationToken cancel = default)
        {
            var request = new CreateAnchorRequest { Anchor = anchor, RequestId = requestId ?? "" };
            return Present((await CallAsync(Methods.CreateAnchor, request, cancel).ConfigureAwait(false)).Anchor);
        }

        /// <summary>Reads an anchor, or fails with <see cref="Reasons.AnchorNotFound"/>.</summary>
        public async Task<Anchor> GetAnchorAsync(string id, CancellationToken cancel = default) =>
            Present((await CallAsync(Methods.GetAnchor, new GetAnchorRequest { Id = id }, cancel).ConfigureAwait(false)).Anchor);

        /// <summary>
        /// Replaces the parts that the paths name, such as "expire_time" or "properties.floor"; by default those that are
        /// set. If the anchor has an etag, the call fails with <see cref="Reasons.EtagMismatch"/> when it has changed since.
        /// </summary>
        public async Task<Anchor> UpdateAnchorAsync(
            Anchor anchor, IEnumerable<string>? paths = null, string? requestId = null, CancellationToken cancel = default)
        {
            var mask = paths == null ? null : new FieldMask { Paths = paths.ToList() };
            var request = new UpdateAnchorRequest { Anchor = anchor, UpdateMask = mask, RequestId = requestId ?? "" };
            return Present((await CallAsync(Methods.UpdateAnchor, request, cancel).ConfigureAwait(false)).Anchor);
        }

        /// <summary>
        /// Updates the anchor that has this one's alias as <see cref="UpdateAnchorAsync"/> does, or creates it if none has. The anchor
        /// needs a pose, and has no id. It needs a finalized cluster. For many anchors, call <see cref="Methods.BatchUpdateAnchors"/>.
        /// </summary>
        public async Task<(Anchor Anchor, bool Created)> UpsertAnchorAsync(
            Anchor anchor, IEnumerable<string>? paths = null, string? requestId = null, CancellationToken cancel = default)
        {
            var mask = paths == null ? null : new FieldMask { Paths = paths.ToList() };
            var request = new UpdateAnchorRequest { Anchor = anchor, UpdateMask = mask, AllowMissing = true, RequestId = requestId ?? "" };
            var response = await CallAsync(Methods.UpdateAnchor, request, cancel).ConfigureAwait(false);
            return (Present(response.Anchor), response.Created == true);
        }

        /// <summary>Deletes an anchor; with an etag, only if it has not changed since.</summary>
        public Task DeleteAnchorAsync(string id, string? etag = null, string? requestId = null, CancellationToken cancel = default) =>
            CallAsync(Methods.DeleteAnchor, new DeleteAnchorRequest { Id = id, Etag = etag ?? "", RequestId = requestId ?? "" }, cancel);

        /// <summary>Yields the matching anchors in id order or by OrderBy, and fetches pages as they are needed.</summary>
        public async IAsyncEnumerable<Anchor> ListAnchorsAsync(
            ListAnchorsRequest? request = null, [EnumeratorCancellation] CancellationToken cancel = default)
        {
            var next = Json.Copy(request ?? new ListAnchorsRequest());
            do
            {
                var page = await CallAsync(Methods.ListAnchors, next, cancel).ConfigureAwait(false);
                foreach (var anchor in page.Anchors) yield return anchor;
                // An empty page is not the end.
                next.PageToken = page.NextPageToken;
            }
            while (next.PageToken.Length > 0);
        }

        /// <summary>
        /// One page of <see cref="ListAnchorsAsync"/>. Any client can go on from its NextPageToken: pass that as the PageToken
        /// of the same request. A page may be short or empty, and only an empty token is the end.
        /// </summary>
        public Task<ListAnchorsResponse> ListAnchorsPageAsync(ListAnchorsRequest? request = null, CancellationToken cancel = default) =>
            CallAsync(Methods.ListAnchors, request ?? new ListAnchorsRequest(), cancel);

        /// <summary>Counts the matching anchors through all pages. The result has the Count, and the Groups in the order of their keys.</summary>
        public async Task<CountAnchorsResponse> CountAnchorsAsync(CountAnchorsRequest? request = null, CancellationToken cancel = default)
        {
            var (next, count) = (Json.Copy(request ?? new CountAnchorsRequest()), 0UL);
            var groups = new SortedDictionary<string, AnchorGroup>(StringComparer.Ordinal);
            do
            {
                var page = await CallAsync(Methods.CountAnchors, next, cancel).ConfigureAwait(false);
                foreach (var group in page.Groups)
                {
                    if (groups.TryGetValue(group.Key, out var sum)) Add(sum, group);
                    else groups.Add(group.Key, group);
                }
                (count, next.PageToken) = (count + page.Count, page.NextPageToken);
            }
            while (next.PageToken.Length > 0);
            return new CountAnchorsResponse { Count = count, Groups = groups.Values.ToList() };

            static void Add(AnchorGroup sum, AnchorGroup part)
            {
                sum.Count += part.Count;
                if (sum.MeanPosition is not { } mean || part.MeanPosition is not { } other) return;
                var weight = (double)part.Count / sum.Count;
                mean.LatitudeDeg += weight * (other.LatitudeDeg - mean.LatitudeDeg);
                mean.LongitudeDeg += weight * (other.LongitudeDeg - mean.LongitudeDeg);
            }
        }

        /// <summary>
        /// One page of <see cref="CountAnchorsAsync"/>, with a token as in <see cref="ListAnchorsPageAsync"/>. A group can be
        /// on several pages, so add them up.
        /// </summary>
        public Task<CountAnchorsResponse> CountAnchorsPageAsync(CountAnchorsRequest? request = null, CancellationToken cancel = default) =>
            CallAsync(Methods.CountAnchors, request ?? new CountAnchorsRequest(), cancel);

        /// <summary>Searches by a point, an anchor, a region, ids or radio ids. Every shard that could hold a result answers, unless AllowPartial is set.</summary>
        public async Task<IReadOnlyList<LocatedAnchor>> LocateAsync(LocateRequest request, CancellationToken cancel = default)
        {
            var complete = Json.Copy(request);
            complete.RequireComplete = !request.AllowPartial;
            return (await CallAsync(Methods.Locate, complete, cancel).ConfigureAwait(false)).Anchors;
        }

        /// <summary>
        /// Follows the matching anchors until the loop is left. The first response has no events: every change
        /// acknowledged after it is delivered once, also if the watch has to resume at another node.
        /// </summary>
        public IAsyncEnumerable<WatchResponse> WatchAsync(WatchRequest? request = null, CancellationToken cancel = default) =>
            WatchStream.FollowAsync(transport, request ?? new WatchRequest(), null, null, cancel);

        /// <summary>
        /// Keeps a copy of the anchors of a space, region and filter until it is disposed of, through any time offline. The callback
        /// runs in this thread's synchronization context, if there is one, when the mirror's Anchors, Live or Closed have changed.
        /// </summary>
        public AnchorMirror CreateMirror(WatchRequest? request = null, Action<AnchorMirror>? onChange = null) =>
            new(transport, request ?? new WatchRequest(), cancel => HasFormatAsync(10, cancel), onChange);

        /// <summary>Creates an anchor with a map of the place. Nobody sees the anchor before it has its map.</summary>
        /// <param name="frames">From an arc around the place: see <see cref="Capture"/>.</param>
        /// <param name="at">Where the user put the anchor, in the space of the frames.</param>
        /// <param name="anchor">Its pose says roughly where that is on Earth or in a local space.</param>
        /// <param name="floor">Floor.Named("3") in a building with several floors, or Floor.None outdoors and on a single level.</param>
        /// <param name="cancel">Ends the hosting.</param>
        public Task<Hosted> HostAsync(IEnumerable<Frame> frames, UnityPose at, Anchor anchor, Floor floor, CancellationToken cancel = default) =>
            HostAsync(frames, at, anchor, floor, new HostOptions(), cancel);

        /// <summary>Hosts with a request id or a report of progress.</summary>
        public Task<Hosted> HostAsync(IEnumerable<Frame> frames, UnityPose at, Anchor anchor, Floor floor, HostOptions options, CancellationToken cancel = default) =>
            Hosting.HostAsync(this, frames, at, anchor, floor, options, cancel);

        /// <summary>Makes the compiler say how to give the floor.</summary>
        [Obsolete(Floor.Needed, error: true)]
        public Task<Hosted> HostAsync(IEnumerable<Frame> frames, UnityPose at, Anchor anchor, params object?[] rest) => throw new ArgumentException(Floor.Needed);

        /// <summary>
        /// Adds what the frames show to an anchor's map, such as the other side of a room. Fails with
        /// <see cref="Reasons.EtagMismatch"/> if the anchor changes meanwhile.
        /// </summary>
        /// <param name="frames">From other directions than the map has.</param>
        /// <param name="at">The anchor's pose from a resolver of the same session. An error in it enters the map.</param>
        /// <param name="id">The anchor.</param>
        /// <param name="progress">Is told how far it is.</param>
        /// <param name="cancel">Ends the call.</param>
        public Task<Hosted> ExtendMapAsync(
            IEnumerable<Frame> frames, UnityPose at, string id, IProgress<HostProgress>? progress = null, CancellationToken cancel = default) =>
            Hosting.ExtendMapAsync(this, frames, at, id, progress, cancel);

        /// <summary>
        /// Finds hosted anchors, and those that are linked to them, in the frames of one AR session. The query has Anchors,
        /// Position or Radio, and no observation.
        /// </summary>
        public Resolver CreateResolver(LocalizeRequest query) => CreateResolver(query, new ResolverOptions());

        /// <summary>A resolver with options.</summary>
        public Resolver CreateResolver(LocalizeRequest query, ResolverOptions options) => new(this, query, options);

        /// <summary>
        /// Whether the cluster is finalized for this data format, or for a later one. A cluster keeps its format, so a node is
        /// asked only until it has said yes.
        /// </summary>
        public async Task<bool> HasFormatAsync(int format, CancellationToken cancel = default)
        {
            if (transport.Format < format)
            {
                var info = await CallAsync(GetServerInfo, new JObject(), cancel).ConfigureAwait(false);
                transport.Format = info.Features.Select(FormatOf).Append(transport.Format).Max();
            }
            return format <= transport.Format;

            static int FormatOf(string feature) =>
                feature.StartsWith(FormatPrefix, StringComparison.Ordinal) && int.TryParse(feature[FormatPrefix.Length..], out var number) ? number : 0;
        }

        /// <summary>Closes the connections. Calls and watches end with an ObjectDisposedException.</summary>
        public void Dispose() => transport.Dispose();

        /// <summary>A frame as it is sent: as JPEG, unless it has none and there is no encoder.</summary>
        internal async Task<Observation> ObservationAsync(Frame frame, CancellationToken cancel)
        {
            var seen = Axes.ToApi(frame);
            if (encode == null || frame.Jpeg != null) return seen;
            // Not on Unity's main thread.
            seen.Jpeg = await Task.Run(() => encode(frame.Pixels, frame.Camera.Width, frame.Camera.Height, JpegQuality), cancel).ConfigureAwait(false);
            seen.Pixels = Array.Empty<byte>();
            return seen;
        }

        /// <summary>The response to a retried write has no anchor if that is gone since.</summary>
        internal static Anchor Present(Anchor? anchor) => anchor ?? throw new AnchorholdException(new Failure
        {
            Code = "not_found",
            Reason = Reasons.AnchorDeleted,
            Message = "an earlier attempt of this write succeeded, and the anchor is gone since",
        });
    }

    internal sealed class ServerInfo
    {
        [Preserve] public List<string> Features { get; set; } = new();
    }
}
