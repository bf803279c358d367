using Anchorhold;
using Anchorhold.Api;
using Newtonsoft.Json;
using Newtonsoft.Json.Linq;
using static Check;

static class ResolverTests
{
    private static readonly LocalizeRequest ByPosition = new() { Position = new() { Local = new() } };

    public static readonly Dictionary<string, Func<Task>> All = new()
    {
        ["a still camera finds 64 anchors, and then refreshes them in turns"] = async () =>
        {
            var aliases = Ids(64).Select(id => $"alias:the {id}");
            foreach (var query in new[] { ByPosition, ByIds(Ids(64)), ByIds(aliases), ByIds(Ids(64).Select(id => id.ToUpperInvariant())) })
            {
                var room = new Room(64);
                var resolver = room.Resolver(query);
                Equal(32, (await resolver.AddAsync(FrameAt(0))).Count);
                Equal(64, (await resolver.AddAsync(FrameAt(0))).Count);
                await resolver.AddAsync(FrameAt(2));
                Equal(Ids(64), (await resolver.AddAsync(FrameAt(4))).Select(it => it.Anchor.Id).Order());
                Equal(new[] { 3, 4 }, resolver.Anchors.Select(it => it.Inliers).Distinct().Order());
            }
        },
        ["anchors are refreshed although every answer is truncated"] = async () =>
        {
            var resolver = new Room(2) { IsAlwaysTruncated = true }.Resolver(ByPosition);
            for (var x = 0; x < 3; x++) await resolver.AddAsync(FrameAt(2 * x));
            Equal(new[] { 3, 3 }, resolver.Anchors.Select(it => it.Inliers));
        },
        ["no request skips more anchors than a node accepts"] = async () =>
        {
            var room = new Room(400);
            var resolver = room.Resolver(ByPosition);
            for (var x = 0; x < 12; x++) await resolver.AddAsync(FrameAt(0));
            Equal(256, room.Requests.Max(it => it["skipIds"]?.Count()));
        },
        ["a reset forgets results, and drops the frame in flight"] = async () =>
        {
            foreach (var answersAnyway in new[] { false, true })
            {
                var (room, answer) = (new Room(1), new TaskCompletionSource());
                var resolver = room.Resolver(ByPosition);
                await resolver.AddAsync(FrameAt(0));
                room.Wait = cancel => answersAnyway ? answer.Task : answer.Task.WaitAsync(cancel);
                var dropped = resolver.AddAsync(FrameAt(1));
                Equal(false, resolver.Wants(FrameAt(2).Pose));
                resolver.Reset();
                Equal(true, resolver.Wants(FrameAt(0).Pose));
                if (answersAnyway) answer.SetResult();
                Equal((0, 0), ((await dropped).Count, resolver.Anchors.Count));
                room.Wait = _ => Task.CompletedTask;
                Equal(1, (await resolver.AddAsync(FrameAt(0))).Count);
            }
        },
        ["a pose that is not trusted gives its warning"] = async () =>
        {
            var untrusted = "{'anchors': [{'anchor': {'id': 'a'}, 'warning': 'it repeats'}]}";
            var resolver = new Node(() => new() { Content = new StringContent(untrusted) }).Client().CreateResolver(ByPosition);
            Equal(0, (await resolver.AddAsync(FrameAt(0))).Count);
            Equal("it repeats", resolver.Warnings["a"]);
        },
        ["a miss of an unknown kind keeps its message"] = async () =>
        {
            var misses = "{'misses': [{'reason': 'MISS_REASON_NEWER', 'message': 'a'}, {'reason': 99, 'message': 'b'}]}";
            var resolver = new Node(() => new() { Content = new StringContent(misses) }).Client().CreateResolver(ByPosition);
            await resolver.AddAsync(FrameAt(0));
            Equal(new[] { (MissReason.Unspecified, "a"), (MissReason.Unspecified, "b") }, resolver.Misses.Select(it => (it.Reason, it.Message)));
        },
    };

    private static Frame FrameAt(float x) => new(new byte[4], new(2, 2, 2, 2, 1, 1), new(new(x, 0, 0), System.Numerics.Quaternion.Identity));

    private static IEnumerable<string> Ids(int count) => Enumerable.Range(100, count).Select(number => $"a{number}");

    private static LocalizeRequest ByIds(IEnumerable<string> ids) => new() { Anchors = new() { Ids = ids.ToList() } };

    /// <summary>A node with anchors that are all in view. A result's inliers are the number of its request.</summary>
    private sealed class Room(int anchors) : HttpMessageHandler
    {
        public readonly List<JObject> Requests = [];
        public bool IsAlwaysTruncated;
        public Func<CancellationToken, Task> Wait = _ => Task.CompletedTask;

        public Resolver Resolver(LocalizeRequest query) =>
            new AnchorholdClient(new() { Endpoints = "http://127.0.0.1", Token = "secret", Handler = this })
                .CreateResolver(query, new() { Clock = () => TimeSpan.Zero });

        protected override async Task<HttpResponseMessage> SendAsync(HttpRequestMessage request, CancellationToken cancel)
        {
            if (request.RequestUri.Segments[^1] != "Localize") return Reply(new { });
            var body = JObject.Parse(await request.Content.ReadAsStringAsync(cancel));
            Requests.Add(body);
            await Wait(cancel);
            var named = body["anchors"]?["ids"].Select(id => ((string)id).Replace("alias:the ", "").ToLowerInvariant());
            var left = (named ?? Ids(anchors)).Except(body["skipIds"]?.Values<string>() ?? []).ToList();
            var results = left.Take(32).Select(id => new
            {
                anchor = new { id, alias = $"the {id}" },
                trusted = true,
                trackingFromAnchor = new { },
                inliers = Requests.Count,
            });
            return Reply(new { anchors = results, truncated = IsAlwaysTruncated || left.Count > 32 });
        }

        private static HttpResponseMessage Reply(object body) => new() { Content = new StringContent(JsonConvert.SerializeObject(body)) };
    }
}
