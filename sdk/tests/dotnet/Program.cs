// Runs the commands of the tests in sdk/tests with the C# SDK, under .NET or Mono.
using Anchorhold;
using Anchorhold.Api;
using Newtonsoft.Json;

if (args is ["write-old-handler", var folder])
{
    OldHandler.Write(folder);
    return;
}
if (OldHandler.IsActive() != args is ["old-handler"]) throw new InvalidOperationException("the wrong HTTP handler is active");

AnchorholdClient client = null;
Resolver resolver = null;
AnchorMirror mirror = null;
Device device = null;
FaultyStore store = null;
Capture capture = null;
var calls = 0;
var (clock, widths) = (TimeSpan.Zero, new System.Collections.Concurrent.ConcurrentQueue<int>());
var watches = new Stack<IAsyncEnumerator<WatchResponse>>();
var events = new Queue<WatchEvent>();
var ascii = new JsonSerializerSettings { StringEscapeHandling = StringEscapeHandling.EscapeNonAscii };

while (Console.ReadLine() is { } line)
{
    try
    {
        Console.WriteLine(JsonConvert.SerializeObject(new { result = await Run(JsonConvert.DeserializeObject<Request>(line)) }, ascii));
    }
    catch (Exception error) when (error is AnchorholdException or StoreFault)
    {
        Console.WriteLine(JsonConvert.SerializeObject(new { error = $"{(error as AnchorholdException)?.Reason} {error.Message}" }, ascii));
    }
}

async Task<object> Run(Request it)
{
    var (anchor, space) = (new Anchor { Pose = new() { Local = new() { Space = it.Space, XM = it.X } } }, new Space { Local = it.Space });
    if (it.Other != null) anchor.Links.Add(Linking.Link(it.Other, Recording.PoseOf(it.OtherPose), Recording.PoseOf(it.Placed)));
    switch (it.Command)
    {
        case "connect":
            var options = ClientOptions.FromEnvironment();
            (options.Endpoints, options.Token, options.Timeout) = (it.Endpoints, null, TimeSpan.FromSeconds(it.TimeoutS));
            options.FetchToken = _ => it.Tokens.Peek() == "refused"
                ? throw new AnchorholdException("PERMISSION_DENIED", "refused")
                : Task.FromResult(it.Tokens.Count > 1 ? it.Tokens.Dequeue() : it.Tokens.Peek());
            options.EncodeJpeg = (pixels, width, height, quality) =>
            {
                widths.Enqueue(width);
                return Pillow.Encode(pixels, width, height, quality);
            };
            options.CaPem = it.CaPem ?? options.CaPem;
            device?.Dispose();
            device = null;
            if (!it.KeepOpen) client?.Dispose();
            client = new AnchorholdClient(options);
            return null;
        case "note" when it.Id != null:
            return (await client.UpdateAnchorAsync(new() { Id = it.Id, Links = anchor.Links }, ["links"])).Id;
        case "create" or "note":
            return (await client.CreateAnchorAsync(anchor)).Id;
        case "get":
            return (await client.GetAnchorAsync(it.Id)).Properties;
        case "update":
            return (await client.UpdateAnchorAsync(new() { Id = it.Id, Properties = { [it.Key] = it.Value } }, [$"properties.{it.Key}"])).Id;
        case "delete":
            await client.DeleteAnchorAsync(it.Id);
            return null;
        case "nearest":
            return (await client.LocateAsync(new() { NearPoint = new() { Local = new() { Space = it.Space, XM = it.X } } })).Select(one => one.Anchor.Id);
        case "list":
            var ids = new List<string>();
            await foreach (var one in client.ListAnchorsAsync(new() { Space = space, PageSize = it.PageSize, Filter = it.LinkedTo == null ? null : new() { LinkedTo = it.LinkedTo } })) ids.Add(one.Id);
            return ids;
        case "query":
            var (above, newest) = (new Filter { Expression = "properties.n > 8" }, new List<string>());
            await foreach (var one in client.ListAnchorsAsync(new() { Space = space, Filter = above, OrderBy = "create_time desc", PageSize = 2 })) newest.Add(one.Id);
            var counts = await client.CountAnchorsAsync(new() { Space = space, Filter = above, GroupBy = "properties.n" });
            return new { ids = newest, count = counts.Count, groups = counts.Groups.ToDictionary(one => one.Key, one => one.Count) };
        case "listPage":
            var listPage = await client.ListAnchorsPageAsync(new() { Space = space, OrderBy = "create_time desc", PageSize = it.PageSize, PageToken = it.PageToken });
            return new object[] { listPage.Anchors.Select(one => one.Id), listPage.NextPageToken };
        case "countPage":
            var countPage = await client.CountAnchorsPageAsync(new() { Space = space, GroupBy = "properties.n", PageToken = it.PageToken });
            return new object[] { new object[] { countPage.Count, countPage.Groups.ToDictionary(one => one.Key, one => one.Count) }, countPage.NextPageToken };
        case "watch":
            watches.Push(client.WatchAsync(new() { Space = space }).GetAsyncEnumerator());
            return await watches.Peek().MoveNextAsync();
        case "closeWhileWatching":
            var waiting = watches.Pop().MoveNextAsync().AsTask();
            client.Dispose();
            return await waiting.ContinueWith(ended => ended.Exception?.InnerException.GetType().Name, TaskScheduler.Default);
        case "next":
            while (events.Count == 0 && await watches.Peek().MoveNextAsync()) events = new(watches.Peek().Current.Events);
            var next = events.Dequeue();
            return new[] { next.Type.ToString().ToLowerInvariant(), next.Anchor.Id };
        case "host":
            return (await client.HostAsync(Recording.Frames, Recording.Placed, anchor, Floor.None)).Anchor.Id;
        case "resolve":
            var query = new LocalizeRequest { Anchors = new() { Ids = { it.Id } } };
            var found = await Task.WhenAll(Enumerable.Range(0, it.Count).Select(_ => client.CreateResolver(query).AddAsync(Recording.LaterFrame)));
            return found.SelectMany(all => all).Select(one => NumbersOf(one.Pose));
        case "hostFrames" when device != null:
            return (await device.HostAsync(it.Frames.Select(FrameOf), Recording.PoseOf(it.Placed), anchor, FloorOf(it), it.RequestId)).Anchor.Id;
        case "hostFrames":
            return (await client.HostAsync(it.Frames.Select(FrameOf), Recording.PoseOf(it.Placed), anchor, FloorOf(it), new HostOptions { RequestId = it.RequestId })).Anchor.Id;
        case "resolveFrames":
            resolver = client.CreateResolver(QueryOf(it), new() { Clock = () => TimeSpan.Zero });
            var poses = new List<object>();
            foreach (var frame in it.Frames)
            {
                if (it.Alone) resolver.Reset();
                poses.Add((await resolver.AddAsync(FrameOf(frame))).ToDictionary(one => one.Anchor.Id, one => NumbersOf(one.Pose)));
            }
            return poses;
        default:
            return await RunPhone(it);
    }
}

async Task<object> RunPhone(Request it)
{
    switch (it.Command)
    {
        case "resolver":
            resolver = client.CreateResolver(QueryOf(it), new() { Clock = () => clock, PlaceBySpace = true, Device = device, KeepFrames = true, SearchInterval = it.EveryFrame ? TimeSpan.Zero : new ResolverOptions().SearchInterval });
            return null;
        case "add":
            if (it.Refresh) resolver.Refresh();
            (clock, widths) = (TimeSpan.FromSeconds(it.TimeS), new());
            var wanted = resolver.Wants(Recording.PoseOf(it.Frame.Pose));
            if (wanted) await resolver.AddAsync(FrameOf(it.Frame));
            var anchors = resolver.Anchors.ToDictionary(one => one.Anchor.Id, one => NumbersOf(one.Pose));
            var (progress, hint) = (resolver.Progress, new[] { "look_around", "move_closer", "move_sideways", "done", "choose_floor" }[(int)resolver.Hint]);
            return new { wanted, resting = resolver.Resting, progress, hint, widths, anchors, linked = resolver.Linked.ToDictionary(one => one.Anchor.Id, one => NumbersOf(one.Pose)) };
        case "setFloor":
            resolver.SetFloor(it.Floor);
            return new object[] { resolver.Floor, resolver.Anchors.Select(one => one.Anchor.Id).Concat(resolver.Linked.Select(one => one.Anchor.Id)) };
        case "spacePose":
            return resolver.SpacePose(it.Space) is { } origin ? NumbersOf(origin) : null;
        case "createAt":
            return (await client.CreateAnchorAsync(new() { Pose = new() { Local = resolver.PoseIn(it.Space, Recording.PoseOf(it.Placed)) } })).Id;
        case "device":
            device?.Dispose();
            store = new FaultyStore(it.Folder, it.Failing);
            device = await Device.OpenAsync(client, new() { Mode = Enum.Parse<DeviceMode>(it.Mode, ignoreCase: true), Store = store, MapBytesMax = it.MapBytesMax });
            return null;
        case "download":
            await device.DownloadAsync(QueryOf(it));
            return null;
        case "report":
            var got = await device.DownloadWithReportAsync(QueryOf(it));
            return new object[] { got.Mapped, got.LeftOut, got.Missing, got.Evicted, got.Truncated };
        case "buildMap":
            return (await device.BuildMapAsync(it.Frames.Select(FrameOf), Recording.PoseOf(it.Placed))).ToJson();
        case "hostMap":
            return (await device.HostMapAsync(BuiltMap.FromJson(it.Value), new() { Pose = new() { Local = new() { Space = it.Space } } }, Floor.None)).Anchor.Id;
        case "hostTwice":
            var built = BuiltMap.FromJson(it.Value);
            var first = await device.HostMapAsync(built, new() { Pose = new() { Local = new() { Space = it.Space } } }, Floor.None);
            var second = await device.HostMapAsync(BuiltMap.FromJson(built.ToJson()), new() { Pose = new() { Local = new() { Space = it.Space, XM = 3 } } }, Floor.None);
            return new[] { first.Anchor.Id, second.Anchor.Id };
        case "tryHostMap":
            var tried = BuiltMap.FromJson(it.Value);
            try
            {
                var tagged = new Anchor { Pose = new() { Local = new() { Space = it.Space, XM = it.X } }, Tags = { it.Key } };
                return new[] { (await device.HostMapAsync(tried, tagged, Floor.None)).Anchor.Id, tried.ToJson() };
            }
            catch (AnchorholdException refusal)
            {
                return new[] { refusal.Reason, tried.ToJson() };
            }
        case "mapState":
            string[] states = ["not_downloaded", "held", "evicted", "too_old", "gone"];
            return new object[] { states[(int)device.MapStateOf(it.Id)], device.HasMap(it.Id) };
        case "deviceError":
            return device.Error?.Message ?? "";
        case "storeCalls":
            return store.Calls;
        case "check" or "dropMap":
            await (it.Command == "check" ? device.CheckAsync() : device.DropMapAsync(it.Id));
            return null;
        case "held":
            return device.Anchors.Keys.ToDictionary(id => id, device.HasMap);
        case "record":
            return it.Key == "capture" ? capture.Record() : resolver.Record();
        case "extendMap" when device != null:
            return (await device.ExtendMapAsync(it.Frames.Select(FrameOf), Recording.PoseOf(it.Placed), it.Id)).Summary.LandmarksAdded;
        case "extendMap":
            return (await client.ExtendMapAsync(it.Frames.Select(FrameOf), Recording.PoseOf(it.Placed), it.Id)).Summary.LandmarksAdded;
        case "poseOf":
            return NumbersOf(resolver.PoseOf(await client.GetAnchorAsync(it.Id)).Value);
        case "mirror":
            (calls, mirror) = (0, client.CreateMirror(new() { Space = new() { Local = it.Space } }, _ => Interlocked.Increment(ref calls)));
            return null;
        case "mirrored":
            return new { live = mirror.Live, ids = mirror.Anchors.Keys, calls };
        case "capture":
            capture = new Capture(Recording.PoseOf(it.Placed), it.Surroundings ?? true);
            string[] hints = ["look_at_anchor", "move_sideways", "done"];
            var steps = it.Frames.Select(FrameOf).Select(one => new object[] { capture.Wants(one.Pose), capture.Add(one), capture.Progress, hints[(int)capture.Hint] });
            return new { steps = steps.ToList(), poses = capture.Frames.Select(one => NumbersOf(one.Pose)) };
        default:
            throw new ArgumentException(it.Command);
    }
}

static LocalizeRequest QueryOf(Request it) =>
    it.Ids == null ? new() { Position = new() { Local = new() { Space = it.Space } } } : new() { Anchors = new() { Ids = it.Ids } };

static Floor FloorOf(Request it) => it.Floor == null ? Floor.None : Floor.Named(it.Floor);

static float[] NumbersOf(UnityPose pose)
{
    var (p, q) = (pose.Position, pose.Rotation);
    return [p.X, p.Y, p.Z, q.X, q.Y, q.Z, q.W];
}

static Frame FrameOf(Shot it)
{
    var (c, screen) = (it.Camera, Enum.Parse<UnityScreenOrientation>((it.Screen ?? "landscape_left").Replace("_", ""), ignoreCase: true));
    var camera = new Intrinsics((int)c[0], (int)c[1], c[2], c[3], c[4], c[5], it.Distortion);
    var (image, pose) = (File.ReadAllBytes(it.Path), Recording.PoseOf(it.Pose));
    var frame = it.Jpeg ? Frame.FromJpeg(image, camera, pose, screen) : new Frame(image, camera, pose, screen);
    return it.ShrinkTo is { } side ? frame.Shrink(side) : frame;
}

record struct Shot(string Path, double[] Camera, float[] Pose, string Screen, double[] Distortion, int? ShrinkTo, bool Jpeg);

record struct Request(
    string Command, string Endpoints, Queue<string> Tokens, double TimeoutS, string CaPem, bool KeepOpen, uint Space, double X, string Id,
    string Key, string Value, uint PageSize, int Count, Shot[] Frames, float[] Placed, List<string> Ids, bool Alone,
    string RequestId, string Other, float[] OtherPose, string LinkedTo, Shot Frame, bool Refresh, double TimeS, string Mode, string Folder,
    bool? Surroundings, int[] Failing, long MapBytesMax, bool EveryFrame, string Floor, string PageToken);
