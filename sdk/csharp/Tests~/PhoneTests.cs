// What is sent over a phone's network, and when. sdk/tests uses a real cluster.
using System.Collections.Concurrent;
using System.Net;
using System.Security.Cryptography;
using System.Text;
using Anchorhold;
using Anchorhold.Api;
using static Check;
using Step = System.Func<System.Net.Http.HttpResponseMessage>;

static class PhoneTests
{
    private static readonly LocalizeRequest ById = new() { Anchors = new() { Ids = { "a" } } };
    private static readonly Step Found = Reply("{'anchor': {'id': 'a'}, 'anchors': [{'anchor': {'id': 'a'}, 'trusted': true, 'trackingFromAnchor': {}}]}");
    private static readonly Step Missed = Reply("{'misses': [{'reason': 'MISS_REASON_TOO_FEW_MATCHES'}]}");

    public static readonly Dictionary<string, Func<Task>> All = new()
    {
        ["frames are sent as JPEG if there is an encoder"] = async () =>
        {
            foreach (var (encoder, field) in new (JpegEncoder, string)[] { ((_, _, _, quality) => [(byte)quality], "jpeg"), (null, "pixels") })
            {
                var node = new Node(Found);
                await node.Client(it => it.EncodeJpeg = encoder).CreateResolver(ById).AddAsync(FrameAt(0));
                var seen = node.Requests[0].Body["observation"];
                Equal(field == "jpeg" ? ("Rg==", null) : ((string)null, "AAAAAA=="), ((string)seen["jpeg"], (string)seen["pixels"]));
            }
        },
        ["a large body is compressed"] = async () =>
        {
            var node = new Node(Found);
            foreach (var length in new[] { 16_000, 17_000 }) await node.Client().CreateAnchorAsync(new() { Alias = new string('x', length) });
            Equal(new[] { (false, 16_000), (true, 17_000) }, node.Requests.Select(it => (it.IsPacked, ((string)it.Body["anchor"]["alias"]).Length)));
        },
        ["a compressed response is read"] = async () =>
        {
            var node = new Node(() => new() { Content = new ByteArrayContent(Gzip.Pack(Encoding.UTF8.GetBytes("{'anchor': {'id': 'b'}}"))) });
            Equal("b", (await node.Client().GetAnchorAsync("b")).Id);
        },
        ["hosting is one call, and it and other calls get time for its upload"] = async () =>
        {
            AnchorholdClient client = null;
            var node = new Node(() => { client.CallAsync(Methods.Localize, new()).Wait(); return Found(); }, Found);
            client = node.Client(it => (it.Timeout, it.EncodeJpeg) = (null, (_, _, _, _) => RandomNumberGenerator.GetBytes(64_000)));
            var reports = new Reports();
            await client.HostAsync(Enumerable.Repeat(FrameAt(0, 700), 16), default, new(), Floor.None, new HostOptions { RequestId = "id", Progress = reports });
            await client.CallAsync(Methods.Localize, new());
            var (method, _, timeoutMs, body, _) = node.Requests[0];
            Equal(("HostAnchor", "id", 640, true), (method, body["requestId"], body["frames"][0]["camera"]["width"], timeoutMs > 60_000));
            Equal(new[] { true, true, false }, node.Requests.Select(it => it.TimeoutMs > 32_000));
            Equal((17, HostStage.Sending, 16 * 64_000), (reports.Count, reports[^1].Stage, reports[^1].Bytes));
        },
        ["a frame is sent small, and again large if that may help"] = async () =>
        {
            var (untrusted, nothingNear) = (Reply("{'anchors': [{'anchor': {'id': 'a'}}]}"), Reply("{'misses': [{'reason': 'MISS_REASON_NO_CANDIDATES'}]}"));
            foreach (var (answer, widths) in new (Step, int[])[] { (Found, [320]), (Missed, [320, 640]), (untrusted, [320, 640]), (nothingNear, [320]) })
            {
                var node = new Node(answer, Found);
                await node.Client().CreateResolver(ById).AddAsync(FrameAt(0, 960));
                Equal(widths, Widths(node));
            }
        },
        ["evidence goes back until a refresh, a jump or a reset"] = async () =>
        {
            Step Answer(string fields) => Reply($"{{'evidence': 'AQ==', 'hint': 'RESOLVE_HINT_MOVE_CLOSER', 'progress': 0.5, {fields}}}");
            Step At(int x) => Answer($"'anchors': [{{'anchor': {{'id': 'a'}}, 'trusted': true, 'trackingFromAnchor': {{'position': {{'x': {x}}}}}}}]");
            var (miss, seconds) = (Answer("'misses': [{}]"), 0);
            var node = new Node(miss, miss, At(0), At(1));
            var resolver = node.Client().CreateResolver(ById, new() { Clock = () => TimeSpan.FromSeconds(seconds) });
            for (; seconds <= 60; seconds += 10)
            {
                if (seconds == 50) resolver.Refresh();
                if (seconds == 60) resolver.Reset();
                await resolver.AddAsync(FrameAt(0, 640));
                Equal(seconds == 0 ? (ResolverHint.MoveCloser, 0.5) : (ResolverHint.Done, 1), (resolver.Hint, resolver.Progress));
            }
            Equal(new[] { null, "AQ==", "AQ==", "AQ==", "AQ==", null, null, null }, node.Requests.Select(it => it.Body["evidence"]));
            Equal(new[] { 0, 0, 10, 20, 30, 40, 50, 60 }, node.Requests.Select(it => (int?)it.Body["timeS"]));
        },
        ["at rest, a large frame follows every fourth miss"] = async () =>
        {
            var node = new Node(Found, Missed);
            var resolver = node.Client().CreateResolver(ById, new() { RestInterval = TimeSpan.Zero });
            for (var count = 0; count < 5; count++) Equal(1, (await resolver.AddAsync(FrameAt(0, 640))).Count);
            Equal(new[] { 320, 320, 320, 320, 320, 640 }, Widths(node));
        },
        ["an anchor outside a new token's scope is dropped"] = async () =>
        {
            var resolver = new Node(Found, Missed, Reply("{'results': [{'id': 'a', 'error': {'reason': 'OUTSIDE_SCOPE'}}]}")).Client().CreateResolver(ById);
            Equal((1, 0), ((await resolver.AddAsync(FrameAt(0))).Count, (await resolver.AddAsync(FrameAt(2))).Count));
        },
        ["a mirror keeps its contents until a new listing is complete, and a final error ends it"] = async () =>
        {
            foreach (var reason in new[] { Reasons.ResumeTokenExpired, Reasons.ResumeTokenLost, Reasons.ResumeTokenInvalid, Reasons.WatchFellBehind })
            {
                var isGap = reason is Reasons.ResumeTokenExpired or Reasons.WatchFellBehind;
                var asked = isGap ? new[] { Reply("{'features': ['format-9']}") } : Array.Empty<Step>();
                var node = new Node([Stream(Listed("a", false), Ended(reason)), .. asked, Stream(Listed("b", true), Listed("c", false), Ended("SUBJECT_BLOCKED"))]);
                Equal(new[] { ("a", true), ("a", false), ("bc", true), ("bc", false) }, await States(node.Client()));
                Equal(new string[2 + asked.Length], node.Requests.Select(it => it.Body["resumeToken"]));
                Equal(new string[2 + asked.Length], node.Requests.Select(it => it.Body["catchUp"]));
            }
        },
        ["after a gap a mirror catches up, and drops what a page leaves out"] = async () =>
        {
            var node = new Node(BeforeAGap, Reply("{'features': ['format-10']}"), Stream(Page("c"), "{'existingPending': true}", Ended("SUBJECT_BLOCKED")));
            var states = (await States(node.Client())).Skip(2).Select(it => (string.Concat(it.Item1.OrderBy(letter => letter)), it.Item2));
            Equal(new[] { ("acdx", true), ("acdx", false), ("acdx", false) }, states);
            Equal(("d", true), ((string)node.Requests[2].Body["resumeToken"], (bool)node.Requests[2].Body["catchUp"]));
        },
        ["a mirror lists again if it lacks an unchanged anchor, or cannot learn the format"] = async () =>
        {
            foreach (var steps in new Step[][] { [Reply("{'features': ['format-10']}"), Stream(Page("ba"))], [Reply("", 404)] })
            {
                var node = new Node([BeforeAGap, .. steps, Stream(Listed("e", false), Ended("SUBJECT_BLOCKED"))]);
                Equal(new[] { "abcd", "abcd", "e", "e" }, (await States(node.Client())).Select(it => it.Item1));
                Equal(new string[2], new[] { "resumeToken", "catchUp" }.Select(field => node.Requests[^1].Body[field]));
            }
        },
        ["a mirror outlasts a token function that fails, but not a token that has expired"] = async () =>
        {
            var (node, count) = (new Node(Stream(Listed("a", false), Ended("SUBJECT_BLOCKED"))), 0);
            var client = node.Client(it => (it.Token, it.FetchToken) = (null, _ => count++ == 0 ? throw new IOException() : Task.FromResult("t")));
            Equal(new[] { ("", false), ("a", true), ("a", false) }, await States(client));
            Equal(new[] { ("", false) }, await States(new Node(Reply("{'retry': 'new_credential'}", 401)).Client()));
        },
    };

    private static Step Reply(string json, int status = 200) => () => new((HttpStatusCode)status) { Content = new StringContent(json) };

    private static Frame FrameAt(float x, int side = 2) =>
        new(new byte[side * side], new(side, side, side, side, side / 2, side / 2), new(new(x, 0, 0), System.Numerics.Quaternion.Identity));

    private static IEnumerable<int> Widths(Node node) =>
        node.Requests.Where(it => it.Method == "Localize").Select(it => (int)it.Body["observation"]["camera"]["width"]);

    private static string Listed(string id, bool isPending) =>
        $"{{'events': [{{'anchor': {{'id': '{id}'}}}}], 'resumeToken': '{id}', 'existingPending': {(isPending ? "true" : "false")}}}";

    private static Step BeforeAGap => Stream(Listed("a", true), Listed("b", true), Listed("c", true), Listed("d", false), Ended(Reasons.ResumeTokenExpired));

    private static string Page(string unchanged) =>
        $"{{'events': [{{'anchor': {{'id': 'x'}}}}], 'listed': {{'start': 'b', 'end': 'd', 'unchanged': ['{unchanged}']}}}}";

    private static string Ended(string reason) => $"{{'error': {{'reason': '{reason}', 'retry': 'never'}}}}";

    private static Step Stream(params string[] messages) => () => new()
    {
        Content = new ByteArrayContent(messages
            .SelectMany(it => new byte[] { (byte)(it.StartsWith("{'error") ? 2 : 0), 0, 0, 0, (byte)it.Length }.Concat(Encoding.UTF8.GetBytes(it))).ToArray()),
    };

    /// <summary>What the callback sees until the mirror ends.</summary>
    private static async Task<ConcurrentQueue<(string, bool)>> States(AnchorholdClient client)
    {
        var (states, ended) = (new ConcurrentQueue<(string, bool)>(), new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously));
        SynchronizationContext.SetSynchronizationContext(new Inline());
        client.CreateMirror(null, it =>
        {
            states.Enqueue((string.Concat(it.Anchors.Keys), it.Live));
            if (it.Closed) ended.SetResult();
        });
        SynchronizationContext.SetSynchronizationContext(null);
        await ended.Task;
        return states;
    }

    private sealed class Inline : SynchronizationContext
    {
        public override void Post(SendOrPostCallback callback, object state) => callback(state);
    }

    private sealed class Reports : List<HostProgress>, IProgress<HostProgress>
    {
        public void Report(HostProgress value) => Add(value);
    }
}
