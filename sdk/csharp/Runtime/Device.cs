// Hosts and resolves on the device: makes the calls that the library asks for, and keeps its maps in the app's store.
//
// Invariant: only in the mode Follow does an image leave, and in Local no keypoint of a frame does either.
// What is cached, searched and dropped is decided in the library, which the other SDKs share.
#nullable enable
using System;
using System.Collections.Generic;
using System.IO;
using System.Linq;
using System.Runtime.ExceptionServices;
using System.Threading;
using System.Threading.Tasks;
using Anchorhold.Api;
using Newtonsoft.Json.Linq;

namespace Anchorhold
{
    /// <summary>
    /// The maps on this device, and the code that searches them, which is in the native library anchorhold_device_ffi. Give it to
    /// <see cref="ResolverOptions.Device"/>. Until it is disposed of, it asks a node every 10 s which of its anchors are gone or have changed.
    /// </summary>
    public sealed class Device : IDisposable
    {
        // How long HostAsync waits for the download of a map that a node has built.
        private const int FetchWaitMs = 5000;
        // So many maps of a download are put to use as they arrive, and the others at its end.
        private const int EarlyMaps = 8;
        private static readonly TimeSpan CheckInterval = TimeSpan.FromSeconds(10);

        private readonly AnchorholdClient client;
        private readonly IMapStore? store;
        private readonly DeviceLibrary library = new();
        // One download runs at a time. Neither is disposed of: calls may outlast the device, and they hold no handle.
        private readonly SemaphoreSlim turn = new(1);
        private readonly CancellationTokenSource closing = new();
        private volatile Dictionary<string, Anchor> anchors = new();
        private volatile HashSet<string> mapped = new();
        private volatile Dictionary<string, string> states = new();
        private volatile Exception? lack;
        // One sync of the store runs at a time.
        private readonly object syncing = new();
        private volatile DeviceLibrary.Answer status = new();
        // The next download that succeeds clears both, and the next check only the second.
        private volatile Exception? lastingError, lastError;
        private ulong version;

        private Device(AnchorholdClient client, DeviceOptions options) => (this.client, Mode, store) = (client, options.Mode, options.Store);

        /// <summary>What it leaves to the nodes.</summary>
        public DeviceMode Mode { get; }

        /// <summary>By id: the anchors with a map, and those that are linked with them. They are there without a network.</summary>
        public IReadOnlyDictionary<string, Anchor> Anchors => anchors;

        /// <summary>
        /// Why the last check or search has failed. A failed download, lost access or a damaged store stays here until a download succeeds.
        /// Without a failure, it names a map that is too old or that a resolver lacks.
        /// </summary>
        public Exception? Error => lastingError ?? lastError ?? lack;

        /// <summary>The library's last answer to "status".</summary>
        internal DeviceLibrary.Answer Status => status;

        /// <summary>Whether it asks nodes, but has maps to go on with if they fail.</summary>
        internal bool CanReplaceNode => Mode == DeviceMode.Follow && mapped.Count > 0;

        /// <summary>Loads what the store holds. It needs no network. If the store fails or is damaged, see <see cref="Error"/>.</summary>
        public static Task<Device> OpenAsync(AnchorholdClient client, DeviceOptions options) => Task.Run(() =>
        {
            if (options.MaxAge <= TimeSpan.Zero || !Enum.IsDefined(typeof(DeviceMode), options.Mode)) throw new ArgumentException("MaxAge or Mode is invalid");
            if (options.MapBytesMax < 1) throw new ArgumentException("MapBytesMax must be positive");
            var device = new Device(client, options);
            device.library.Exchange("open", new()
            {
                ["maxAgeMs"] = (long)options.MaxAge.TotalMilliseconds,
                ["mapBytesMax"] = options.MapBytesMax,
                ["hasStore"] = options.Store != null,
                ["isLocal"] = options.Mode == DeviceMode.Local,
            }).Checked();
            device.NoteError(device.Sync());
            device.Publish();
            _ = device.KeepCheckingAsync();
            return device;
        });

        /// <summary>Whether it can resolve this id or alias by itself.</summary>
        public bool HasMap(string id) => mapped.Contains(id) || (id != null && MapStateOf(id) == MapState.Held);

        /// <summary>Whether it holds the map of an id or alias, and why not.</summary>
        public MapState MapStateOf(string id) =>
            states.TryGetValue(Resolver.AsInResponses(id), out var name) && Enum.TryParse<MapState>(name.Replace("_", ""), true, out var state) ? state : MapState.NotDownloaded;

        /// <summary>
        /// Fetches the maps that a resolver with this query would search, the nearest first and within MapBytesMax, and the anchors that are
        /// linked with theirs. Maps that are held are not fetched again, and what has arrived stays if it fails. Progress is from 0 to 1.
        /// If it leaves anchors out, evicts maps or does not find a name, <see cref="Error"/> says so.
        /// </summary>
        public async Task DownloadAsync(LocalizeRequest query, IProgress<double>? progress = null, CancellationToken cancel = default)
        {
            var report = await DownloadWithReportAsync(query, progress, cancel).ConfigureAwait(false);
            void Note(string code, string problem) => NoteError(AnchorholdException.Local(code, $"the download has {problem}", "never", "final"), lasts: true);
            if (report.LeftOut.Count > 0 || report.Truncated) Note("resource_exhausted", "left anchors out: DownloadWithReportAsync says which");
            else if (report.Missing.Count > 0) Note("not_found", $"found no anchor with a map for {report.Missing[0]}");
            else if (report.Evicted.Count > 0) Note("resource_exhausted", $"evicted maps, such as that of {report.Evicted[0]}");
        }

        /// <summary>As <see cref="DownloadAsync"/>, and returns what it has left out.</summary>
        public Task<Downloaded> DownloadWithReportAsync(LocalizeRequest query, IProgress<double>? progress = null, CancellationToken cancel = default) =>
            RunAsync(Json.Tree(query), status.Clears, progress, cancel);

        /// <summary>Drops what is deleted, and fetches what has changed, now instead of within 10 s.</summary>
        public Task CheckAsync(CancellationToken cancel = default) => RunAsync(null, 0, null, cancel);

        /// <summary>Drops an anchor's map, or without an id everything, as when the user signs out. It needs no network.</summary>
        public Task DropMapAsync(string? id = null) => ChangeAsync("drop_map", new() { ["anchorId"] = id });

        /// <summary>
        /// As the client's HostAsync. Unless the mode is Follow, the map is built here and only it is sent.
        /// Progress is then the share of the device's work that is done. The device then holds the map, unless the mode is Keypoints.
        /// </summary>
        public async Task<Hosted> HostAsync(
            IEnumerable<Frame> frames, UnityPose at, Anchor anchor, Floor floor, string? requestId = null, IProgress<double>? progress = null,
            CancellationToken cancel = default)
        {
            var (clears, copy) = (status.Clears, Floor.Tagged(anchor, floor));
            if (Mode != DeviceMode.Follow)
            {
                var built = await BuildMapAsync(frames, at, progress, cancel).ConfigureAwait(false);
                built.RequestId = requestId ?? built.RequestId;
                return await SendAsync(built, copy, clears, cancel).ConfigureAwait(false);
            }
            var hosted = await client.HostAsync(frames, at, copy, floor, new HostOptions { RequestId = requestId }, cancel).ConfigureAwait(false);
            var query = new LocalizeRequest { Anchors = new() { Ids = { hosted.Anchor.Id } } };
            await Task.WhenAny(Quietly(RunAsync(Json.Tree(query), clears, null, CancellationToken.None)), Task.Delay(FetchWaitMs, cancel)).ConfigureAwait(false);
            return hosted;
        }

        /// <summary>Makes the compiler say how to give the floor.</summary>
        [Obsolete(Floor.Needed, error: true)]
        public Task<Hosted> HostAsync(IEnumerable<Frame> frames, UnityPose at, Anchor anchor, params object?[] rest) => throw new ArgumentException(Floor.Needed);

        /// <summary>Builds a map for HostMapAsync. It needs no network, in any mode.</summary>
        public async Task<BuiltMap> BuildMapAsync(IEnumerable<Frame> frames, UnityPose at, IProgress<double>? progress = null, CancellationToken cancel = default)
        {
            using var ended = CancellationTokenSource.CreateLinkedTokenSource(cancel, closing.Token);
            var built = await BuildAsync(BuildRequest(frames, at), progress, ended.Token).ConfigureAwait(false);
            return new BuiltMap { FeatureMap = built.FeatureMap!, Summary = built.Summary!, RequestId = Guid.NewGuid().ToString() };
        }

        /// <summary>Creates the anchor with a built map, at the pose of <see cref="BuiltMap.Anchor"/> if that is set. Repeat it until it succeeds: that creates one anchor.</summary>
        public async Task<Hosted> HostMapAsync(BuiltMap built, Anchor anchor, Floor floor, CancellationToken cancel = default)
        {
            var earlier = (built.AnchorRequestId ?? built.RequestId) == built.RequestId ? built.Anchor : null;
            var sent = Floor.Tagged(anchor, floor);
            if (earlier != null) (sent.Pose, sent.Accuracy) = (earlier.Pose, earlier.Accuracy);
            (built.Anchor, built.AnchorRequestId) = (earlier ?? sent, built.RequestId);
            try
            {
                return await SendAsync(built, sent, status.Clears, cancel).ConfigureAwait(false);
            }
            catch (AnchorholdException error) when (earlier == null && !error.OutcomeUnknown)
            {
                // Nothing was created, so the next attempt may have another pose.
                built.Anchor = null;
                throw;
            }
        }

        /// <summary>Makes the compiler say how to give the floor.</summary>
        [Obsolete(Floor.Needed, error: true)]
        public Task<Hosted> HostMapAsync(BuiltMap built, Anchor anchor, CancellationToken cancel = default) => throw new ArgumentException(Floor.Needed);

        /// <summary>As the client's ExtendMapAsync. Unless the mode is Follow, the map is downloaded and extended here.</summary>
        public async Task<Hosted> ExtendMapAsync(
            IEnumerable<Frame> frames, UnityPose at, string id, IProgress<double>? progress = null, CancellationToken cancel = default)
        {
            if (Mode == DeviceMode.Follow) return await client.ExtendMapAsync(frames, at, id, null, cancel).ConfigureAwait(false);
            var (fields, clears) = (BuildRequest(frames, at), status.Clears);
            var stored = await client.CallAsync(Methods.GetFeatureMap, new GetFeatureMapRequest { Id = id }, cancel).ConfigureAwait(false);
            fields["featureMap"] = Json.Tree(stored.FeatureMap!);
            var built = await BuildAsync(fields, progress, cancel).ConfigureAwait(false);
            var hosted = await Hosting.StoreExtendedMapAsync(client, id, built, stored.Etag, cancel).ConfigureAwait(false);
            return await HoldAsync(hosted, built.FeatureMap!, false, clears).ConfigureAwait(false);
        }

        /// <summary>Ends the checks. The store keeps the maps.</summary>
        public void Dispose()
        {
            closing.Cancel();
            library.Dispose();
        }

        /// <summary>Null if a node should answer.</summary>
        internal Task<LocalizeResponse?> LocalizeAsync(LocalizeRequest request, Frame frame, string fallback) => Task.Run(() =>
        {
            var fields = new JObject { ["request"] = Json.Tree(request), ["fallback"] = status.MayReachNode ? fallback : "never" };
            fields["request"]!["observation"] = Json.Tree(Axes.ToApi(frame));
            var answer = library.Exchange("localize", fields).Checked();
            NoteLack(answer.Lack);
            return answer.ResponseAs<LocalizeResponse>();
        });

        internal Task<Observation> ExtractAsync(Frame frame) =>
            Task.Run(() => library.Exchange("extract", new() { ["request"] = Json.Tree(Axes.ToApi(frame)) }).ResponseAs<Observation>()!);

        /// <summary>Downloads the maps of a node's results. A failure is in Error, and the node goes on answering.</summary>
        internal void Follow(LocalizeResponse response, Filter? linkedFilter, long clears)
        {
            var ids = response.Anchors.Where(it => it.Trusted && it.Anchor != null).Select(it => it.Anchor!.Id).Where(id => !HasMap(id)).ToList();
            var query = new LocalizeRequest { Anchors = new() { Ids = ids }, LinkedFilter = linkedFilter };
            if (Mode == DeviceMode.Follow && ids.Count > 0) _ = Quietly(RunAsync(Json.Tree(query), clears, null, default));
        }

        internal void NoteError(Exception? error, bool lasts = false)
        {
            if (lasts) lastingError = error;
            lastError = error;
        }

        private void NoteLack(string? message) => lack = message == null ? null : AnchorholdException.Local("failed_precondition", message, "never", "final");

        private static Task<Exception?> Quietly(Task work) => work.ContinueWith<Exception?>(done => done.Exception, TaskScheduler.Default);

        /// <summary>Copies the images at once.</summary>
        private static JObject BuildRequest(IEnumerable<Frame> frames, UnityPose at) => new()
        {
            ["request"] = Json.Tree(new BuildMapRequest { Frames = frames.Select(it => Axes.ToApi(it.CopyToSend())).ToList(), TrackingFromAnchor = Axes.ToApi(at) }),
        };

        /// <summary>With a handle of its own, so that resolvers go on meanwhile.</summary>
        private static Task<BuildMapResponse> BuildAsync(JObject fields, IProgress<double>? progress, CancellationToken cancel) => Task.Run(() =>
        {
            using var own = new DeviceLibrary();
            for (; ; fields = new())
            {
                cancel.ThrowIfCancellationRequested();
                var step = own.Exchange("build_step", fields).Checked();
                progress?.Report(step.Progress);
                if (step.ResponseAs<BuildMapResponse>() is { } built) return built;
            }
        }, cancel);

        private async Task<Hosted> SendAsync(BuiltMap built, Anchor anchor, long clears, CancellationToken cancel)
        {
            var summary = Json.Copy(built.Summary);
            var request = new HostAnchorRequest { Anchor = anchor, FeatureMap = built.FeatureMap, ViewArcDeg = (uint)Math.Round(summary.ViewArcDeg), RequestId = built.RequestId };
            var response = await client.CallAsync(Methods.HostAnchor, request, cancel).ConfigureAwait(false);
            summary.Warnings.AddRange(response.Summary?.Warnings ?? new());
            return await HoldAsync(new Hosted(AnchorholdClient.Present(response.Anchor), summary), built.FeatureMap, true, clears).ConfigureAwait(false);
        }

        /// <summary>Keeps a map that was sent. The anchor exists, so a failure is only in Error.</summary>
        private async Task<Hosted> HoldAsync(Hosted hosted, FeatureMap map, bool isOwn, long clears)
        {
            if (Mode == DeviceMode.Keypoints) return hosted;
            var fields = new JObject { ["anchor"] = Json.Tree(hosted.Anchor), ["featureMap"] = Json.Tree(map), ["isOwn"] = isOwn, ["clears"] = clears };
            if (await Quietly(ChangeAsync("hold", fields)).ConfigureAwait(false) is { } failure) NoteError(failure.InnerException);
            return hosted;
        }

        private Task ChangeAsync(string call, JObject fields) => Task.Run(() =>
        {
            library.Exchange(call, fields).Checked();
            Save();
        });

        /// <summary>A download, or without a query a check.</summary>
        private Task<Downloaded> RunAsync(JObject? query, long clears, IProgress<double>? progress, CancellationToken cancel) => Task.Run(async () =>
        {
            using var ended = CancellationTokenSource.CreateLinkedTokenSource(cancel, closing.Token);
            await turn.WaitAsync(ended.Token).ConfigureAwait(false);
            try
            {
                var report = await CallAllAsync(new() { ["request"] = query, ["clears"] = clears }, progress, ended.Token).ConfigureAwait(false);
                NoteError(null, query != null);
                return report;
            }
            catch (Exception error)
            {
                NoteError(error, query != null || error is AnchorholdException { Code: "permission_denied" });
                throw;
            }
            finally
            {
                turn.Release();
            }
        }, cancel);

        private async Task<Downloaded> CallAllAsync(JObject fields, IProgress<double>? progress, CancellationToken cancel)
        {
            try
            {
                Sync();
                var step = library.Exchange("download", fields).Checked();
                for (var maps = 0; step.Method != null; progress?.Report(step.Progress))
                {
                    step = await CallNodeAsync(step, cancel).ConfigureAwait(false);
                    if (step.Key != null) Sync();
                    if (step.Key != null && ++maps <= EarlyMaps) lock (syncing) Publish();
                }
                return step.ResponseAs<Downloaded>()!;
            }
            finally
            {
                // Only this last sync decides whether all is stored.
                Save();
            }
        }

        /// <summary>Makes the call that the library asks for, and returns its next step.</summary>
        private async Task<DeviceLibrary.Answer> CallNodeAsync(DeviceLibrary.Answer step, CancellationToken cancel)
        {
            JObject response;
            try
            {
                response = await client.CallAsync(new Method<JObject, JObject>($"/anchorhold.v1.{step.Method}", false), step.Request!, cancel).ConfigureAwait(false);
            }
            catch (AnchorholdException error)
            {
                // A refusal by FetchToken says nothing about the token's rights, unless the user is blocked.
                var reason = error is { Code: "unauthenticated", InnerException: AnchorholdException, Reason: not Reasons.SubjectBlocked } ? "" : error.Reason;
                if (library.Exchange("resume", new() { ["reason"] = reason }).Checked() is { Stop: false } next) return next;
                throw;
            }
            return library.Exchange("resume", new() { ["response"] = response }).Checked();
        }

        /// <summary>Makes the store calls that the library asks for, and returns the first error.</summary>
        private Exception? Sync()
        {
            Exception? firstError = null;
            lock (syncing)
            {
                for (var step = library.Exchange("sync", new()).Checked(); step.Method != null;)
                {
                    var (reply, value) = (new JObject(), (byte[]?)null);
                    try
                    {
                        if (step.Method == "keys") reply["keys"] = new JArray(store!.Keys());
                        else if (step.Method == "get") reply["found"] = (value = store!.Read(step.Key!)) != null;
                        else if (step.Method == "put") store!.Put(step.Key!, step.Raw);
                        else store!.Delete(step.Key!);
                    }
                    catch (Exception error)
                    {
                        (firstError, reply["failed"]) = (firstError ?? error, true);
                    }
                    step = library.Exchange("resume_sync", reply, value).Checked();
                }
            }
            return firstError;
        }

        private void Publish()
        {
            var latest = library.Exchange("status", new() { ["version"] = version }).Checked();
            if (latest.Held is { } held) (version, anchors, mapped, states) = (held.Version, held.Anchors.ToDictionary(it => it.Id), new(held.Mapped), held.States);
            NoteLack(latest.Lack);
            if (latest.Damage != null) NoteError(new InvalidDataException(latest.Damage), lasts: true);
            status = latest;
        }

        private void Save()
        {
            lock (syncing)
            {
                var error = Sync();
                Publish();
                if (error != null) ExceptionDispatchInfo.Throw(error);
            }
        }

        private async Task KeepCheckingAsync()
        {
            while (!closing.IsCancellationRequested)
            {
                await Quietly(CheckAsync()).ConfigureAwait(false);
                await Quietly(Task.Delay(CheckInterval, closing.Token)).ConfigureAwait(false);
            }
        }
    }
}
