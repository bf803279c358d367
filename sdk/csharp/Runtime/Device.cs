// Hosts and resolves on the device: makes the calls that the library asks for, and keeps its maps in the app's store.
//
// Invariant: only in the mode Follow does an image leave, and in Local no keypoint of a frame does either.
// What is cached, searched and dropped is decided in the library, which the other SDKs share.
#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;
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
        private const string KeyPrefix = "anchorhold-", IndexKey = "anchorhold-index";
        private static readonly TimeSpan CheckInterval = TimeSpan.FromSeconds(10);

        private readonly AnchorholdClient client;
        private readonly IMapStore? store;
        private readonly DeviceLibrary library = new();
        // One download runs at a time. Neither is disposed of: calls may outlast the device, and they hold no handle.
        private readonly SemaphoreSlim turn = new(1);
        private readonly CancellationTokenSource closing = new();
        private volatile Dictionary<string, Anchor> anchors = new();
        private volatile HashSet<string> mapped = new();
        private volatile bool isOnline;
        private volatile int news;
        private ulong savedVersion;

        private Device(AnchorholdClient client, DeviceOptions options) => (this.client, Mode, store) = (client, options.Mode, options.Store);

        /// <summary>What it leaves to the nodes.</summary>
        public DeviceMode Mode { get; }

        /// <summary>By id: the anchors with a map, and those that are linked with them. They are there without a network.</summary>
        public IReadOnlyDictionary<string, Anchor> Anchors => anchors;

        /// <summary>Why the last download or check has failed.</summary>
        public Exception? Error { get; private set; }

        /// <summary>Rises when resolvers should look again.</summary>
        internal int News => news;

        /// <summary>Offline, a device with maps does not wait for nodes.</summary>
        internal bool MayReachNode => Mode != DeviceMode.Local && (isOnline || mapped.Count == 0);

        /// <summary>Loads what the store holds. It needs no network.</summary>
        public static Task<Device> OpenAsync(AnchorholdClient client, DeviceOptions options) => Task.Run(() =>
        {
            if (options.MaxAge <= TimeSpan.Zero || !Enum.IsDefined(typeof(DeviceMode), options.Mode)) throw new ArgumentException("MaxAge or Mode is invalid");
            var device = new Device(client, options);
            var loaded = device.library.Exchange("load", new() { ["maxAgeMs"] = (long)options.MaxAge.TotalMilliseconds }, options.Store?.Read(IndexKey));
            // One that is missing or damaged is downloaded again.
            foreach (var key in loaded.Checked().Keys) device.library.Exchange("add_map", new(), options.Store?.Read(key));
            device.Save();
            device.isOnline = device.anchors.Count == 0;
            _ = device.KeepCheckingAsync();
            return device;
        });

        /// <summary>Whether it can resolve this anchor by itself.</summary>
        public bool HasMap(string id) => mapped.Contains(id);

        /// <summary>
        /// Fetches the maps that a resolver with this query would search, the nearest first and up to 32 MiB, and the anchors that are
        /// linked with theirs. Maps that are held are not fetched again, and what has arrived stays if it fails. Progress is from 0 to 1.
        /// </summary>
        public Task DownloadAsync(LocalizeRequest query, IProgress<double>? progress = null, CancellationToken cancel = default) =>
            InTurnAsync("download", new() { ["request"] = Json.Tree(query) }, progress, cancel);

        /// <summary>Drops what is deleted, and fetches what has changed, now instead of within 10 s.</summary>
        public Task CheckAsync(CancellationToken cancel = default) => InTurnAsync("download", new(), null, cancel);

        /// <summary>Drops an anchor's map, or without an id everything, as when the user signs out.</summary>
        public Task DropMapAsync(string? id = null) => InTurnAsync("drop_map", new() { ["anchorId"] = id }, null, default);

        /// <summary>
        /// As the client's HostAsync. Unless the mode is Follow, the map is built here and only it is sent, which needs nodes of 0.4.0.
        /// Progress is then the share of the device's work that is done.
        /// </summary>
        public async Task<Hosted> HostAsync(
            IEnumerable<Frame> frames, UnityPose at, Anchor anchor, string? requestId = null, IProgress<double>? progress = null, CancellationToken cancel = default)
        {
            if (Mode == DeviceMode.Follow) return await client.HostAsync(frames, at, anchor, new HostOptions { RequestId = requestId }, cancel).ConfigureAwait(false);
            var request = new HostAnchorRequest { Anchor = Json.Copy(anchor), RequestId = requestId ?? "" };
            var built = await BuildAsync(BuildRequest(frames, at), progress, cancel).ConfigureAwait(false);
            (request.FeatureMap, request.ViewArcDeg) = (built.FeatureMap, (uint)Math.Round(built.Summary!.ViewArcDeg));
            var response = await client.CallAsync(Methods.HostAnchor, request, cancel).ConfigureAwait(false);
            built.Summary.Warnings.AddRange(response.Summary?.Warnings ?? new());
            return new Hosted(AnchorholdClient.Present(response.Anchor), built.Summary);
        }

        /// <summary>As the client's ExtendMapAsync. Unless the mode is Follow, the map is downloaded and extended here.</summary>
        public async Task<Hosted> ExtendMapAsync(
            IEnumerable<Frame> frames, UnityPose at, string id, IProgress<double>? progress = null, CancellationToken cancel = default)
        {
            if (Mode == DeviceMode.Follow) return await client.ExtendMapAsync(frames, at, id, null, cancel).ConfigureAwait(false);
            var fields = BuildRequest(frames, at);
            var stored = await client.CallAsync(Methods.GetFeatureMap, new GetFeatureMapRequest { Id = id }, cancel).ConfigureAwait(false);
            fields["featureMap"] = Json.Tree(stored.FeatureMap!);
            var built = await BuildAsync(fields, progress, cancel).ConfigureAwait(false);
            var set = new SetFeatureMapRequest { Id = id, FeatureMap = built.FeatureMap, Etag = stored.Etag };
            return new Hosted(AnchorholdClient.Present((await client.CallAsync(Methods.SetFeatureMap, set, cancel).ConfigureAwait(false)).Anchor), built.Summary!);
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
            var fields = new JObject { ["request"] = Json.Tree(request), ["fallback"] = MayReachNode ? fallback : "never" };
            fields["request"]!["observation"] = Json.Tree(Axes.ToApi(frame));
            return library.Exchange("localize", fields).ResponseAs<LocalizeResponse>();
        });

        internal Task<Observation> ExtractAsync(Frame frame) =>
            Task.Run(() => library.Exchange("extract", new() { ["request"] = Json.Tree(Axes.ToApi(frame)) }).ResponseAs<Observation>()!);

        /// <summary>Downloads the maps of a node's results. A failure is in Error, and the node goes on answering.</summary>
        internal void Follow(LocalizeResponse response, Filter? linkedFilter)
        {
            var ids = response.Anchors.Where(it => it.Trusted && it.Anchor != null).Select(it => it.Anchor!.Id).Where(id => !HasMap(id)).ToList();
            if (Mode == DeviceMode.Follow && ids.Count > 0) _ = Quietly(DownloadAsync(new() { Anchors = new() { Ids = ids }, LinkedFilter = linkedFilter }));
        }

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

        private Task InTurnAsync(string call, JObject fields, IProgress<double>? progress, CancellationToken cancel) => Task.Run(async () =>
        {
            using var ended = CancellationTokenSource.CreateLinkedTokenSource(cancel, closing.Token);
            await turn.WaitAsync(ended.Token).ConfigureAwait(false);
            try
            {
                for (var step = library.Exchange(call, fields).Checked(); step.Method != null; progress?.Report(step.Progress))
                {
                    step = await CallNodeAsync(step, ended.Token).ConfigureAwait(false);
                }
                Error = null;
            }
            catch (Exception error)
            {
                Error = error;
                throw;
            }
            finally
            {
                try { Save(); } finally { turn.Release(); }
            }
        }, cancel);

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
                isOnline &= error.Reason.Length > 0;
                if (error.Reason.Length > 0 && library.Exchange("resume", new() { ["reason"] = error.Reason }).Checked() is { Stop: false } next) return next;
                throw;
            }
            if (!isOnline && Mode == DeviceMode.Follow) news++;
            isOnline = true;
            step = library.Exchange("resume", new() { ["response"] = response });
            if (step.Key != null) store?.Put(step.Key, step.Raw);
            return step.Checked();
        }

        private void Save()
        {
            var saved = library.Exchange("save", new() { ["version"] = savedVersion }).Checked();
            if (saved.Version is not { } version) return;
            var before = mapped;
            (anchors, mapped) = (saved.Anchors.ToDictionary(it => it.Id), new(saved.Mapped));
            if (!before.IsSubsetOf(mapped) || (Mode == DeviceMode.Local && mapped.Count > before.Count)) news++;
            var others = store?.Keys().Except(saved.Keys.Append(IndexKey)) ?? Array.Empty<string>();
            foreach (var key in others.Where(it => it.StartsWith(KeyPrefix, StringComparison.Ordinal)).ToList()) store?.Delete(key);
            store?.Put(IndexKey, saved.Raw);
            savedVersion = version;
        }

        private async Task KeepCheckingAsync()
        {
            while (!closing.IsCancellationRequested)
            {
                if (anchors.Count > 0) await Quietly(CheckAsync()).ConfigureAwait(false);
                await Quietly(Task.Delay(CheckInterval, closing.Token)).ConfigureAwait(false);
            }
        }
    }
}
