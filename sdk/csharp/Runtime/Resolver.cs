#nullable enable
using System;
using System.Collections.Generic;
using System.Diagnostics;
using System.Linq;
using System.Threading;
using System.Threading.Tasks;
using Anchorhold.Api;

namespace Anchorhold
{
    /// <summary>Options of a resolver.</summary>
    public sealed class ResolverOptions
    {
        /// <summary>The time after which a view that added no anchor is first searched again. By default 2 s. With 0 it never backs off, and AddAsync always waits for the node.</summary>
        public TimeSpan SearchInterval { get; set; } = TimeSpan.FromSeconds(2);

        /// <summary>The time after which the anchors that were found are refreshed. By default 10 s.</summary>
        public TimeSpan RestInterval { get; set; } = TimeSpan.FromSeconds(10);

        /// <summary>
        /// Lets <see cref="Resolver.PoseOf"/> place any anchor of a local space by its pose. The resolved anchors of that space must
        /// have their true orientation, as from <see cref="Resolver.PoseIn"/> or a survey.
        /// </summary>
        public bool PlaceBySpace { get; set; }

        /// <summary>For a recording: gives the time of the current frame.</summary>
        public Func<TimeSpan>? Clock { get; set; }

        /// <summary>Resolves on this device, as its mode says.</summary>
        public Device? Device { get; set; }

        /// <summary>Keeps the last 32 frames that were localized, for <see cref="Resolver.Record"/>.</summary>
        public bool KeepFrames { get; set; }
    }

    /// <summary>
    /// Finds anchors in the frames of one AR session, and follows its drift and jumps. Make one with
    /// <see cref="AnchorholdClient.CreateResolver(LocalizeRequest)"/>. A search looks for the anchors that are not found, and backs
    /// off while it adds none. A refresh corrects those that are, every 10 s or 2 m, and drops those that are gone.
    /// </summary>
    public sealed class Resolver
    {
        private const int SmallSidePx = 320, FramesKept = 32;
        // Anchors whose maps a device holds are corrected this often.
        private const double FollowIntervalS = 1;
        // The same while a result contradicts a drawn pose.
        private const double ConfirmIntervalS = 0.5;
        // How long AddAsync waits for a node if a device follows an anchor, and if it only holds maps.
        private const int FollowingWaitMs = 500, HoldingWaitMs = 5000;
        // The most that a node accepts.
        private const int IdsMax = 64, SkipIdsMax = 256, BatchIdsMax = 1000;
        // For a result whose links do not fit a response, so many anchors are listed, within this distance.
        private const int ListedMax = 1000, LinkedRadiusM = 300;
        // The data format from which nodes take a floor.
        private const int FloorFormat = 10;

        private readonly AnchorholdClient client;
        private readonly LocalizeRequest query;
        private readonly TimeSpan searchInterval, restInterval;
        private readonly bool placesBySpace, keepsFrames;
        private readonly Device? device;
        private readonly Func<TimeSpan> clock;
        private readonly object gate = new();
        private volatile State state;
        private long news, clears;

        internal Resolver(AnchorholdClient client, LocalizeRequest query, ResolverOptions options)
        {
            (this.client, this.query, searchInterval, restInterval) = (client, Json.Copy(query), options.SearchInterval, options.RestInterval);
            if (searchInterval < TimeSpan.Zero || restInterval < TimeSpan.Zero) throw new ArgumentException("SearchInterval and RestInterval must be 0 or more");
            (device, news, clears, keepsFrames) = (options.Device, options.Device?.Status.News ?? 0, options.Device?.Status.Clears ?? 0, options.KeepFrames);
            var started = Stopwatch.StartNew();
            (placesBySpace, clock, state) = (options.PlaceBySpace, options.Clock ?? (() => started.Elapsed), NewState(query.Floor));
        }

        /// <summary>Of each anchor found so far, the best of its last trusted results that agree.</summary>
        public IReadOnlyList<Resolved> Anchors => state.Found.Anchors;

        /// <summary>The anchors that are one link away from one of <see cref="Anchors"/>, and are not among them.</summary>
        public IReadOnlyList<Linked> Linked => state.Found.Linked;

        /// <summary>Why the last frame that was sent showed no other anchor.</summary>
        public IReadOnlyList<LocalizeMiss> Misses => state.Misses;

        /// <summary>By anchor id: why a pose of the last frame was not trusted, and what the user can do.</summary>
        public IReadOnlyDictionary<string, string> Warnings => state.Warnings;

        /// <summary>Whether it has found all its ids that exist or, by position or radio, has an anchor and the last frame added none. It is false while it needs a floor.</summary>
        public bool Resting => !state.Found.NeedsFloor && (query.Anchors == null ? Anchors.Count > 0 && !state.Schedule.HasAdded : state.HasAllIds);

        /// <summary>How near the search is to a result, from 0 to 1. It can fall, and is 1 once <see cref="Hint"/> is Done.</summary>
        public double Progress => Hint == ResolverHint.Done ? 1 : state.Search.Progress;

        /// <summary>What the user should do next.</summary>
        public ResolverHint Hint => state.Found.NeedsFloor ? ResolverHint.ChooseFloor
            : (query.Anchors == null ? Anchors.Count > 0 : Resting) ? ResolverHint.Done : state.Search.Hint;

        /// <summary>The floor that the user has named, in lower case, or null. It is forgotten once the camera has risen or fallen by 2 m.</summary>
        public string? Floor => state.Found.Floor.Name;

        /// <summary>
        /// Names the floor that the user is on, such as "3", or forgets it with null. Anchors with a floor are drawn only on theirs. Those
        /// that were recognized before the first name are drawn at once. The query's Floor is as a first call.
        /// </summary>
        public void SetFloor(string? floor)
        {
            var name = floor == null ? null : Anchorhold.Floor.CheckedName(floor);
            lock (gate)
            {
                var before = Floor;
                state.Found.SetFloor(name);
                if (name != before) SearchAnew(hasLeft: before != null);
            }
        }

        /// <summary>
        /// Where to draw an anchor from elsewhere, such as a mirror, if it is one of <see cref="Anchors"/> or is linked to one, or by
        /// <see cref="ResolverOptions.PlaceBySpace"/>.
        /// </summary>
        public UnityPose? PoseOf(Anchor anchor)
        {
            if (state.Found.PoseOf(anchor) is { } pose) return pose;
            if (!placesBySpace || anchor.Pose?.Local is not { } local || SpacePose(local.Space) is not { } origin) return null;
            return Linking.Compose(origin, Linking.InSpace(local));
        }

        /// <summary>
        /// The origin of a local space, by the nearest of its anchors that were seen last. As in every UnityPose, its z is the
        /// negative of the API's.
        /// </summary>
        public UnityPose? SpacePose(uint space) => state.Found.SpacePose(space);

        /// <summary>The Pose.Local for a new anchor at this pose. Null until an anchor of that space is found.</summary>
        public LocalPose? PoseIn(uint space, UnityPose at)
        {
            if (SpacePose(space) is not { } origin) return null;
            var pose = Axes.ToApi(Linking.Compose(Linking.Inverse(origin), at));
            return new LocalPose { Space = space, XM = pose.Position!.X, YM = pose.Position.Y, ZM = pose.Position.Z, Orientation = pose.Orientation };
        }

        /// <summary>Whether <see cref="AddAsync"/> would send a frame with this pose. Ask before acquiring the image.</summary>
        public bool Wants(UnityPose pose)
        {
            lock (gate) return PlanFor(pose) != null || DueRequest() != null;
        }

        /// <summary>Has the next frame sent for all anchors, whatever its time and pose, and drops the evidence of earlier frames. Call it when tracking returns.</summary>
        public void Refresh()
        {
            lock (gate) state.Refresh();
        }

        /// <summary>
        /// Localizes the frame if <see cref="Wants"/> says so, and returns <see cref="Anchors"/>. The image is copied at once. After an error,
        /// later frames back off. If a device follows and holds a map, a slow call to a node goes on after this has returned, and its
        /// failure is in <see cref="Device.Error"/>.
        /// </summary>
        public async Task<IReadOnlyList<Resolved>> AddAsync(Frame frame, CancellationToken cancel = default)
        {
            var (turn, due, it, waitMs) = ((Turn?)null, (LocalizeRequest?)null, state, 0);
            SearchState search;
            lock (gate)
            {
                if (PlanFor(frame.Pose) is { } plan) state.InFlight = turn = new Turn(state, plan, IdsFor(plan), new CancellationTokenSource());
                else if ((due = DueRequest()) == null) return Anchors;
                (it, search, state.IsCorrecting) = (state, state.Search, turn == null);
                if (device != null && (turn == null || turn.Plan.IsRefresh || !turn.Plan.IsSearch)) it.LastTimeS = clock().TotalSeconds;
                if (device is { CanReplaceNode: true }) waitMs = FollowedIds().Count > 0 ? FollowingWaitMs : HoldingWaitMs;
            }
            var work = turn == null ? FollowAsync(frame, due!, it, search) : SendAsync(frame, turn, search, waitMs > 0, cancel);
            if (turn != null && waitMs > 0 && searchInterval > TimeSpan.Zero && await Task.WhenAny(work, turn.NodeCall.Task).ConfigureAwait(false) != work)
            {
                work = await Task.WhenAny(work, Task.Delay(waitMs, cancel)).ConfigureAwait(false);
            }
            await work.ConfigureAwait(false);
            return Anchors;
        }

        /// <summary>With <see cref="ResolverOptions.KeepFrames"/>: the file for `anchorhold localize --session`. It holds the images.</summary>
        public string Record() => keepsFrames ? Capture.SessionFile(state.Frames) : throw new InvalidOperationException("Record needs the option KeepFrames");

        /// <summary>Forgets all results and the floor, and drops the frame in flight. Call it when the AR session is reset.</summary>
        public void Reset()
        {
            CancellationTokenSource? dropped;
            lock (gate) (dropped, state) = (state.InFlight?.Dropped, NewState());
            dropped?.Cancel();
        }

        private static bool IsAbsent(LocalizeMiss miss) => miss.Reason is MissReason.AnchorNotFound or MissReason.NoLandmarkMap or MissReason.OtherFloor;

        private static bool NeedsLargerFrame(LocalizeResponse response) => response.Anchors.Count > 0
            ? !response.Anchors.Any(Found.IsSure)
            : response.Misses.Any(it => !IsAbsent(it) && it.Reason is not (MissReason.NoCandidates or MissReason.DescriptorKind or MissReason.InvalidFrame));

        private static List<Anchor> Trusted(LocalizeResponse response) => response.Anchors.Where(Found.IsSure).Select(it => it.Anchor).OfType<Anchor>().ToList();

        /// <summary>An id in lower case. An alias stays as it is.</summary>
        internal static string AsInResponses(string name) => name.StartsWith("alias:", StringComparison.Ordinal) ? name : name.ToLowerInvariant();

        private State NewState(string? floor = null) =>
            new(new Schedule(searchInterval.TotalSeconds, restInterval.TotalSeconds, query.Anchors != null), new Found(new FloorState(floor, query.Filter)));

        /// <summary>Looks again for all that is not found. What earlier frames have given is void if it has left a floor.</summary>
        private void SearchAnew(bool hasLeft)
        {
            foreach (var id in state.Seen.Keys.Except(state.Found.Tracks.Keys).ToList()) state.Seen.Remove(id);
            state.Round.Clear();
            state.Absent.Clear();
            state.IsExhausted = false;
            state.Schedule.Ask();
            if (hasLeft) state.Search = new();
            if (hasLeft && state.InFlight is { } turn) turn.IsVoid = true;
            UpdateNeeds(state);
        }

        private Plan? PlanFor(UnityPose pose)
        {
            if (device?.Status is { } latest)
            {
                if (latest.Clears != clears) state = NewState();
                if (latest.News != news) state.Schedule.Ask();
                (news, clears) = (latest.News, latest.Clears);
            }
            if (state.Found.MoveTo(pose.Position.Y, state.InFlight != null)) SearchAnew(hasLeft: true);
            return state.InFlight == null && !state.IsCorrecting ? state.Schedule.Plan(clock().TotalSeconds, pose, state.Needs) : null;
        }

        private List<string> FollowedIds() => state.Found.Tracks.Keys.Where(device!.HasMap).Take(IdsMax).ToList();

        /// <summary>What the device is to localize now, between the frames of the schedule. While nodes are slow or fail, it is the whole query.</summary>
        private LocalizeRequest? DueRequest()
        {
            if (device is not { Mode: not DeviceMode.Keypoints } || state.IsCorrecting || state.InFlight?.NodeCall.Task.IsCompleted == false) return null;
            if (clock().TotalSeconds - state.LastTimeS < (state.Needs.HasDoubts ? ConfirmIntervalS : FollowIntervalS)) return null;
            if ((state.InFlight != null || state.Schedule.IsFailing) && device.CanReplaceNode) return Json.Copy(query);
            return FollowedIds() is { Count: > 0 } ids ? new() { Anchors = new() { Ids = ids }, Filter = query.Filter, LinkedFilter = query.LinkedFilter } : null;
        }

        /// <summary>A copy of a frame that is to be localized.</summary>
        private Frame Take(Frame frame, State it)
        {
            var copy = frame.CopyToSend();
            if (keepsFrames) it.Frames = it.Frames.Append(copy).TakeLast(FramesKept).ToList();
            return copy;
        }

        private async Task SendAsync(Frame frame, Turn turn, SearchState search, bool mayGoOnAlone, CancellationToken cancel)
        {
            try
            {
                using var ended = CancellationTokenSource.CreateLinkedTokenSource(cancel, turn.Dropped.Token);
                var response = await LocalizeAsync(Take(frame, turn.State), turn, search, ended.Token).ConfigureAwait(false);
                lock (gate)
                {
                    if (turn.IsVoid) return;
                    Accept(response, turn);
                }
                if (turn.Plan.IsRefresh || turn.State.Schedule.HasAdded) await ReadOthersAsync(turn, response, ended.Token).ConfigureAwait(false);
            }
            catch (OperationCanceledException) when (turn.Dropped.IsCancellationRequested && !cancel.IsCancellationRequested)
            {
            }
            catch (AnchorholdException error)
            {
                lock (gate) turn.State.Schedule.Fail(turn.Plan);
                if (!mayGoOnAlone || !turn.NodeCall.Task.IsCompleted) throw;
                device!.NoteError(error);
            }
            finally
            {
                lock (gate) turn.State.InFlight = null;
            }
        }

        private async Task FollowAsync(Frame frame, LocalizeRequest request, State it, SearchState search)
        {
            try
            {
                var small = Take(frame, it).ShrinkToSend(SmallSidePx);
                request.Floor = it.Found.Floor.Name ?? "";
                var response = await search.ExchangeAsync(async evidence =>
                {
                    (request.TimeS, request.Evidence, request.OmitInliers, request.IncludeLinked) = (it.LastTimeS, evidence, true, true);
                    return (await device!.LocalizeAsync(request, small, "never").ConfigureAwait(false))!;
                }).ConfigureAwait(false);
                lock (gate)
                {
                    if (it.Found.Keep(response, small.Pose) is { HasJumped: true } or { HasAdded: true }) it.Refresh();
                    UpdateNeeds(it);
                }
            }
            finally
            {
                lock (gate) it.IsCorrecting = false;
            }
        }

        /// <summary>The query's ids and aliases, without those of these anchors and without these names.</summary>
        private List<string>? IdsBut(Dictionary<string, Anchor> anchors, IEnumerable<string>? names = null)
        {
            var known = new HashSet<string>(anchors.Keys.Concat(anchors.Values.Select(it => $"alias:{it.Alias}")).Concat(names ?? Array.Empty<string>()));
            return query.Anchors?.Ids.FindAll(id => !known.Contains(AsInResponses(id)));
        }

        /// <summary>The ids that a frame is sent for. Null means the query's position or radio ids.</summary>
        private List<string>? IdsFor(Plan plan)
        {
            var (tracks, skipped) = (state.Found.Tracks, state.SkippedBy(plan));
            if (!plan.IsSearch && !plan.IsRefresh) return tracks.Keys.Where(id => tracks[id].Doubted != null).Take(IdsMax).ToList();
            if (query.Anchors != null) return IdsBut(skipped, plan.IsRefresh ? null : state.Absent);
            var ids = tracks.Keys.Except(skipped.Keys).ToList();
            return plan.IsSearch || tracks.Count > IdsMax || ids.Count == 0 ? null : ids;
        }

        /// <summary>Sends the frame small, and then large if that may help and the schedule allows it.</summary>
        private async Task<LocalizeResponse> LocalizeAsync(Frame frame, Turn turn, SearchState search, CancellationToken cancel)
        {
            var (asked, clearsBefore) = (Json.Copy(query), clears);
            if (turn.Ids != null && query.Anchors == null) (asked.Position, asked.Radio) = (null, null);
            if (turn.Ids != null) asked.Anchors = new() { Ids = turn.Ids };
            if (turn.Ids == null) asked.SkipIds.AddRange(turn.SkippedIds.Take(SkipIdsMax - query.SkipIds.Count));
            (asked.OmitInliers, asked.IncludeLinked, asked.TimeS, asked.Floor) = (true, true, turn.Plan.Time, turn.State.Found.Floor.Name ?? "");
            async Task<LocalizeResponse> CallAsync(Frame sized, byte[] evidence)
            {
                var request = Json.Copy(asked);
                request.FirstSearchOnly |= turn.Plan.IsSearch && sized != frame;
                request.Evidence = evidence;
                if (device is { Mode: not DeviceMode.Keypoints })
                {
                    var fallback = turn.Plan.IsSearch && !Resting ? "always" : "if_maps_lack";
                    if (await device.LocalizeAsync(request, sized, fallback).ConfigureAwait(false) is { } own) return own;
                }
                turn.NodeCall.TrySetResult(true);
                var seen = device is { Mode: not DeviceMode.Follow } ? device.ExtractAsync(sized) : client.ObservationAsync(sized, cancel);
                request.Observation = await seen.ConfigureAwait(false);
                if (request.Floor != "" && !await client.HasFormatAsync(FloorFormat, cancel).ConfigureAwait(false)) request.Floor = "";
                var answered = await client.CallAsync(Methods.Localize, request, cancel).ConfigureAwait(false);
                device?.Follow(answered, query.LinkedFilter, clearsBefore);
                return answered;
            }
            var small = frame.ShrinkToSend(SmallSidePx);
            var response = await search.ExchangeAsync(evidence => CallAsync(small, evidence)).ConfigureAwait(false);
            var isNear = response.Anchors.Count > 0 || response.Misses.Any(it => it.Inliers >= SearchState.NearMissInliers);
            var sendsLarge = small != frame && NeedsLargerFrame(response) && turn.State.Schedule.TakeLarge(turn.Plan, isNear);
            return sendsLarge ? await search.ExchangeAsync(evidence => CallAsync(frame, evidence)).ConfigureAwait(false) : response;
        }

        private void Accept(LocalizeResponse response, Turn turn)
        {
            var (it, plan, trusted, warnings) = (turn.State, turn.Plan, Trusted(response), new Dictionary<string, string>());
            foreach (var found in response.Anchors)
            {
                if (!found.Trusted && found.Anchor != null) warnings[found.Anchor.Id] = found.Warning;
            }
            (it.Misses, it.Warnings) = (response.Misses, warnings);
            // The hint of a refresh may be about an anchor that is found already.
            if (plan.IsSearch && (!plan.IsRefresh || it.Found.Tracks.Count == 0)) it.Search.Advise(response);
            var outcome = it.Found.Keep(response, plan.Pose);
            if (outcome.HasJumped) it.Search = new();
            outcome.IsCut = response.Truncated;
            foreach (var anchor in trusted) it.Seen[anchor.Id] = anchor;
            if (plan.IsSearch) it.IsExhausted = response.Misses.Any(miss => miss.Reason == MissReason.NoCandidates);
            if (plan.IsRefresh) it.Absent.Clear();
            it.Absent.UnionWith(response.Misses.Where(IsAbsent).Select(miss => AsInResponses(miss.AnchorId)));
            it.Schedule.Record(plan, outcome);
            if (plan.IsRefresh) ContinueRound(it.Round, trusted, outcome.IsCut);
            UpdateNeeds(it);
        }

        /// <summary>Once for each result, so that Wants allocates little.</summary>
        private void UpdateNeeds(State it)
        {
            var (tracks, ids) = (it.Found.Tracks.Values, IdsBut(it.Settled(), it.Absent));
            var isOpen = tracks.Count == 0 || !it.IsExhausted || tracks.Any(track => track.IsStale);
            it.Needs = new() { HasAnchors = tracks.Count > 0, HasCandidates = ids == null ? isOpen : ids.Count > 0, HasDoubts = tracks.Any(track => track.Doubted != null) };
            it.HasAllIds = it.Seen.Count + it.Absent.Count > 0 && IdsBut(it.Seen, it.Absent)?.Count == 0;
        }

        /// <summary>If one answer cannot hold all anchors in view, they are refreshed in turns.</summary>
        private void ContinueRound(Dictionary<string, Anchor> round, List<Anchor> trusted, bool isCut)
        {
            var countBefore = round.Count;
            foreach (var anchor in trusted) round[anchor.Id] = anchor;
            if (!isCut || round.Count == countBefore || round.Count > SkipIdsMax || IdsBut(round)?.Count == 0) round.Clear();
        }

        /// <summary>Reads the anchors that the response does not have.</summary>
        private async Task ReadOthersAsync(Turn turn, LocalizeResponse response, CancellationToken cancel)
        {
            var read = new List<BatchGetAnchorsResult>();
            foreach (var via in Trusted(response).Where(_ => response.LinkedTruncated)) await ListLinkedAsync(via, read, cancel).ConfigureAwait(false);
            List<string> ids;
            lock (gate) ids = turn.Plan.IsRefresh ? turn.State.Found.IdsMissingFrom(response).Except(read.Select(it => it.Id)).ToList() : new();
            if (device?.Anchors is { } held)
            {
                var gone = new ItemError { Reason = Reasons.AnchorNotFound };
                var known = ids.FindAll(id => held.ContainsKey(id) || device.Mode == DeviceMode.Local);
                read.AddRange(known.Select(id => held.TryGetValue(id, out var anchor) ? new() { Id = id, Anchor = anchor } : new BatchGetAnchorsResult { Id = id, Error = gone }));
                ids = device.Status.MayReachNode ? ids.Except(known).ToList() : new();
            }
            for (var start = 0; start < ids.Count; start += BatchIdsMax)
            {
                turn.NodeCall.TrySetResult(true);
                var request = new BatchGetAnchorsRequest { Ids = ids.Skip(start).Take(BatchIdsMax).ToList(), Read = query.Read };
                read.AddRange((await client.CallAsync(Methods.BatchGetAnchors, request, cancel).ConfigureAwait(false)).Results);
            }
            lock (gate)
            {
                turn.State.Found.Update(read);
                // An anchor that went with its map on the device still exists, so the search goes on.
                if (turn.State.Misses.Any(miss => miss.Reason == MissReason.NotTried))
                {
                    foreach (var id in turn.State.Seen.Keys.Except(turn.State.Found.Tracks.Keys).ToList()) turn.State.Seen.Remove(id);
                }
                UpdateNeeds(turn.State);
            }
        }

        /// <summary>Adds all anchors that link to this one.</summary>
        private async Task ListLinkedAsync(Anchor via, List<BatchGetAnchorsResult> read, CancellationToken cancel)
        {
            var (sphere, end) = (new Sphere { RadiusM = LinkedRadiusM }, read.Count + ListedMax);
            if (via.Pose?.Geo is { } geo) sphere.Geo = new() { LatitudeDeg = geo.LatitudeDeg, LongitudeDeg = geo.LongitudeDeg, HeightM = geo.HeightM };
            if (via.Pose?.Local is { } local) sphere.Local = new() { Space = local.Space, XM = local.XM, YM = local.YM, ZM = local.ZM };
            var filter = Json.Copy(query.LinkedFilter ?? new Filter());
            filter.LinkedTo = via.Id;
            var request = new ListAnchorsRequest { Region = new() { Sphere = sphere }, Filter = filter, PageSize = ListedMax, Read = query.Read };
            try
            {
                await foreach (var anchor in client.ListAnchorsAsync(request, cancel).ConfigureAwait(false))
                {
                    read.Add(new() { Id = anchor.Id, Anchor = anchor });
                    if (read.Count == end) break;
                }
            }
            catch (AnchorholdException)
            {
                // A listing that fails does not fail the frame.
            }
        }

        /// <summary>All that Reset forgets. It is replaced, so a call in flight writes to the old one.</summary>
        private sealed class State
        {
            public readonly Schedule Schedule;
            public readonly Found Found;
            // By id: all anchors that were found, also those that are gone since.
            public readonly Dictionary<string, Anchor> Seen = new();
            // By id: the results of refreshes that left anchors out. The next refresh skips them.
            public readonly Dictionary<string, Anchor> Round = new();
            // The ids and aliases that name no anchor with a map on this floor. Only refreshes ask for them.
            public readonly HashSet<string> Absent = new();
            public IReadOnlyList<LocalizeMiss> Misses = Array.Empty<LocalizeMiss>();
            public Dictionary<string, string> Warnings = new();
            public SearchState Search = new();
            public Needs Needs;
            public bool HasAllIds;
            // Whether the last search by position or radio ids had no candidate left.
            public bool IsExhausted;
            public Turn? InFlight;
            // Whether the device localizes a frame outside the schedule.
            public bool IsCorrecting;
            // Of the last frame that was localized for the anchors that are found.
            public double LastTimeS = double.NegativeInfinity;
            public List<Frame> Frames = new();

            public State(Schedule schedule, Found found) => (Schedule, Found) = (schedule, found);

            public void Refresh()
            {
                Schedule.Ask();
                Search = new();
            }

            /// <summary>The anchors that a search skips.</summary>
            public Dictionary<string, Anchor> Settled() =>
                Seen.Where(it => !Found.Tracks.TryGetValue(it.Key, out var track) || !track.IsStale).ToDictionary(it => it.Key, it => it.Value);

            public Dictionary<string, Anchor> SkippedBy(Plan plan) => plan.IsRefresh ? Round : Settled();
        }

        /// <summary>One frame that is sent.</summary>
        private sealed class Turn
        {
            public Turn(State state, Plan plan, List<string>? ids, CancellationTokenSource dropped) =>
                (State, Plan, Ids, SkippedIds, Dropped) = (state, plan, ids, state.SkippedBy(plan).Keys.ToList(), dropped);

            public State State { get; }
            public Plan Plan { get; }
            public List<string>? Ids { get; }
            public List<string> SkippedIds { get; }
            // Whether the camera has left the floor of this frame.
            public bool IsVoid { get; set; }
            // Not disposed: Reset may cancel it after the call, and it has no timer.
            public CancellationTokenSource Dropped { get; }
            // Completes when the work leaves the device.
            public TaskCompletionSource<bool> NodeCall { get; } = new(TaskCreationOptions.RunContinuationsAsynchronously);
        }
    }
}
