// Faults that a cluster rarely shows, from a scripted handler. sdk/tests uses a real cluster.
using System.Globalization;
using System.Net;
using Anchorhold;
using Anchorhold.Api;
using Newtonsoft.Json;
using Newtonsoft.Json.Linq;
using static Check;
using Step = System.Func<System.Net.Http.HttpResponseMessage>;

Step Reply(string json, int status = 200) => () => new((HttpStatusCode)status) { Content = new StringContent(json) };
Step Fail(string reason, string retry, string outcome) =>
    Reply(JsonConvert.SerializeObject(new { code = "unavailable", message = "scripted", reason, retry, outcome }), 503);
Step broken = () => throw new HttpRequestException("reset");
var noLeader = Fail("NO_LEADER", "any_node", "not_applied");
var expired = Fail("CREDENTIAL_EXPIRED", "new_credential", "not_applied");
var full = Fail("QUOTA_EXCEEDED", "never", "not_applied");
var stored = Reply("{'anchor': {'id': 'a'}}");
var formatNine = Reply("{'features': ['format-8', 'format-9', 'jpeg']}");
var formatTen = Reply("{'features': ['format-10', 'format-9', 'jpeg']}");
Frame FrameAt(float x) => new(new byte[4], new(2, 2, 2, 2, 1, 1), new(new(x, 0, 0), System.Numerics.Quaternion.Identity));

var tests = new Dictionary<string, Func<Task>>
{
    ["an outcome stays unknown until an answer settles it"] = async () =>
    {
        foreach (var (script, isUnknown) in new (Step[], bool)[]
        {
            ([noLeader, full], false),
            ([broken, noLeader, full], true),
            ([broken, expired], true),
            ([broken, Fail("ALIAS_EXISTS", "never", "final")], false),
            ([Reply("too large", 413)], false),
            ([Fail("NODE_FENCED", "other_region", "not_applied")], false),
        })
        {
            var node = new Node(script);
            var error = await Throws<AnchorholdException>(() => node.Client().CreateAnchorAsync(new()));
            Equal(isUnknown, error.OutcomeUnknown);
            Equal(script.Select(_ => error.RequestId), node.Requests.Select(it => it.Body["requestId"]));
        }
    },
    ["the key of a count is sent as it is given"] = async () =>
    {
        var node = new Node(Reply("{}"));
        var client = node.Client();
        foreach (var count in new Func<CountAnchorsRequest, CancellationToken, Task>[] { client.CountAnchorsAsync, client.CountAnchorsPageAsync })
        {
            foreach (var key in new[] { "Asset Type", "\"Asset Type\"", "'\"a\"'", "\"caf\\u00e9\"" })
            {
                await count(new() { GroupBy = "properties." + key }, default);
                Equal("properties." + key, (string?)node.Requests[^1].Body["groupBy"]);
            }
        }
    },
    ["a condition that is given never vanishes"] = async () =>
    {
        foreach (var (problem, make) in new (string, Func<Filter>)[]
        {
            ("Creator must not be empty", () => new() { Creator = "" }),
            ("Creator must not be null", () => new() { Creator = null }),
            ("LinkedTo must not be empty", () => new() { LinkedTo = "" }),
            ("FeatureMapFormat must not be empty", () => new() { FeatureMapFormat = "" }),
            ("Expression must not be empty", () => new() { Expression = "" }),
            ("TagsAny must not be empty", () => new() { TagsAny = [] }),
            ("TagsAny must not be null", () => new() { TagsAny = null }),
            ("TagsAll must not be null", () => new() { TagsAll = null }),
            ("Properties must not be null", () => new() { Properties = null }),
        })
        {
            Equal(true, (await Throws<ArgumentException>(() => Task.FromResult(make()))).Message.Contains(problem));
        }
        var node = new Node(Reply("{}"));
        await node.Client().CountAnchorsAsync(new() { Filter = new() { Properties = [], TagsAll = [] } });
        await node.Client().CountAnchorsAsync(new() { Filter = new() { TagsAny = { "a" }, Creator = "ann" } });
        Equal(JArray.Parse("[{}, {'tagsAny': ['a'], 'creator': 'ann'}]"), node.Requests.Select(it => it.Body["filter"]));
    },
    ["tags that are added to a filter never vanish"] = async () =>
    {
        var (node, filter, teams) = (new Node(Reply("{}")), new Filter(), new List<string> { "b" });
        Task Count() => node.Client().CountAnchorsAsync(new() { Filter = filter });
        filter.TagsAny.AddRange([]);
        Equal(true, (await Throws<ArgumentException>(Count)).Message.Contains("TagsAny must not be empty"));
        filter.TagsAny.AddRange(["a"]);
        await Count();
        filter.TagsAny.Clear();
        await Count();
        filter.TagsAny = teams;
        await Count();
        teams.Clear();
        await Throws<ArgumentException>(Count);
        Equal(JArray.Parse("[{'tagsAny': ['a']}, {}, {'tagsAny': ['b']}]"), node.Requests.Select(it => it.Body["filter"]));
    },
    ["GeoJSON gives a region, or an error with its path"] = async () =>
    {
        const string Ring = "[[0, 0, 7], [1.5, 0], [1, 1]]";
        var multi = $"{{'type': 'MultiPolygon', 'coordinates': [[{Ring}, {Ring}], [{Ring}]]}}";
        var features = $"[{{'type': 'Feature', 'geometry': null}}, {{'type': 'Feature', 'geometry': {multi}}}]";
        var polygons = GeoJsonRegion.Inside($"{{'type': 'FeatureCollection', 'features': {features}}}").Polygon!.Polygons;
        Equal(new[] { 2, 1 }, polygons.Select(it => it.Rings.Count));
        var projected = $"{{'type': 'LineString', 'crs': 'EPSG:2056', 'coordinates': {Ring}}}";
        var node = new Node(Reply("{}"));
        await node.Client().CountAnchorsAsync(new() { Region = GeoJsonRegion.Along(projected, 5, localSpace: 0) });
        var sent = "{'corridor': {'lines': [{'coordinates': [0.0, 0.0, 1.5, 0.0, 1.0, 1.0]}], 'radiusM': 5.0, 'localSpace': 0}}";
        Equal(JObject.Parse(sent), node.Requests[0].Body["region"]);
        foreach (var (text, problem) in new[]
        {
            (projected, "geoJson.crs must be WGS84"),
            ("{", "the text is not one GeoJSON object"),
            ("{'type': 'FeatureCollection', 'features': []}", "geoJson must have a LineString"),
            ($"{{'type': 'FeatureCollection', 'features': {features}}}", "geoJson.features[1].geometry.type must be LineString"),
            ("{'type': 'LineString', 'coordinates': [[1, '2']]}", "geoJson.coordinates[0] must be an array of numbers"),
        })
        {
            Equal(true, (await Throws<ArgumentException>(() => Task.FromResult(GeoJsonRegion.Along(text, 5)))).Message.StartsWith(problem));
        }
    },
    ["the pages of a count are added up"] = async () =>
    {
        var node = new Node(
            Reply("{'count': '3', 'groups': [{'key': '0/0/0', 'count': '3', 'meanPosition': {'longitudeDeg': 8}}], 'nextPageToken': 'next'}"),
            Reply("{'count': '1', 'groups': [{'key': '0/0/0', 'count': '1', 'meanPosition': {'latitudeDeg': 4}}]}"));
        var counts = await node.Client().CountAnchorsAsync(new() { TileZoom = 0 });
        var (tile, sent) = (counts.Groups.Single(), node.Requests[1].Body);
        Equal((4UL, 4UL, 1.0, 6.0), (counts.Count, tile.Count, tile.MeanPosition!.LatitudeDeg, tile.MeanPosition.LongitudeDeg));
        Equal(("0", "next"), ((string?)sent["tileZoom"], (string?)sent["pageToken"]));
    },
    ["a write is not sent again after the device has slept"] = async () =>
    {
        var now = DateTimeOffset.UtcNow;
        var node = new Node(() => { now += TimeSpan.FromMinutes(20); return broken(); }, stored);
        var error = await Throws<AnchorholdException>(() => node.Client(it => it.Now = () => now).CreateAnchorAsync(new()));
        Equal((true, 1), (error.OutcomeUnknown, node.Requests.Count));
    },
    ["a short last attempt does not hide why the call failed"] = async () =>
    {
        var quorumLost = Reply("{'code': 'unavailable', 'message': 'scripted', 'reason': 'NO_LEADER', 'retry': 'any_node', 'outcome': 'not_applied', 'metadata': {'quorum': 'lost'}}", 503);
        foreach (var (first, last) in new[] { (noLeader, Fail("DEADLINE_EXCEEDED", "any_node", "not_applied")), (quorumLost, noLeader) })
        {
            var now = DateTimeOffset.UtcNow;
            var node = new Node(first, () => { now += TimeSpan.FromMinutes(20); return last(); });
            var error = await Throws<AnchorholdException>(() => node.Client(it => it.Now = () => now).CreateAnchorAsync(new()));
            Equal(("NO_LEADER", first == quorumLost), (error.Reason, error.Metadata.ContainsKey("quorum")));
        }
    },
    ["a token function that lacks a network is called again"] = async () =>
    {
        var (node, count) = (new Node(stored), 0);
        await node.Client(it => (it.Token, it.FetchToken) = (null, _ => ++count < 3 ? throw new IOException() : Task.FromResult("t"))).GetAnchorAsync("a");
        Equal((3, 1), (count, node.Requests.Count));
    },
    ["a token function that is refused gets three tries, and then one for each call"] = async () =>
    {
        var count = 0;
        Task<string> Refused(CancellationToken _)
        {
            count++;
            return Reply("", 401)().EnsureSuccessStatusCode().Content.ReadAsStringAsync();
        }
        var client = new Node(stored).Client(it => (it.Token, it.FetchToken) = (null, Refused));
        foreach (var expected in new[] { 3, 4 })
        {
            await Throws<AnchorholdException>(() => client.GetAnchorAsync("a"));
            Equal(expected, count);
        }
    },
    ["only a status from 400 to 404 is a refusal"] = () =>
    {
        IEnumerable<Exception> Errors(params string[] texts) => texts.Select(it => new HttpRequestException(it));
        Exception[] refusals =
        [
            .. Errors("400 (Bad Request)", "an error: (404) Not Found.", "status=401", "port 443: HTTP 403"),
            new IOException("no token", new WebException("401")), new HttpRequestException("no", null, HttpStatusCode.Forbidden),
        ];
        Exception[] others =
        [
            .. Errors("", "no", "503 (Service Unavailable)", "HTTP 405", "HTTP 429: 400 calls at most", "HTTP 502: upstream said 401"),
            .. Errors("port=443", "port=401", "host:403", "/users/404", "id 7-401-a", "4010", "400 ms"),
            new HttpRequestException("no", null, HttpStatusCode.ServiceUnavailable), new InvalidOperationException(),
        ];
        return Task.WhenAll(refusals.Concat(others).Select(async error =>
        {
            var count = 0;
            var call = new Node(stored).Client(it => (it.Token, it.FetchToken) = (null, _ => ++count <= 4 ? throw error : Task.FromResult("t"))).GetAnchorAsync("a");
            await Task.WhenAny(call);
            Equal((error.Message, refusals.Contains(error)), (error.Message, call.IsFaulted));
        }));
    },
    ["a token function's first error is reported, and a long outage leaves no pause"] = async () =>
    {
        var (now, count) = (DateTimeOffset.UnixEpoch, 0);
        Task<string> Restarting(CancellationToken _)
        {
            if (++count == 5) now += TimeSpan.FromMinutes(5);
            return count <= 5 ? throw new HttpRequestException($"503, error {count}") : Task.FromResult("t");
        }
        var client = new Node(stored).Client(it => (it.Token, it.FetchToken, it.Now) = (null, Restarting, () => now));
        Equal("no token: 503, error 1", (await Throws<AnchorholdException>(() => client.GetAnchorAsync("a"))).Message);
        Equal("a", (await client.GetAnchorAsync("a")).Id);
    },
    ["a token function's error keeps its reason"] = async () =>
    {
        var client = new Node(stored).Client(it => (it.Token, it.FetchToken) = (null, _ => throw new AnchorholdException(Reasons.SubjectBlocked, "erased")));
        var error = await Throws<AnchorholdException>(() => client.GetAnchorAsync("a"));
        Equal(("unauthenticated", Reasons.SubjectBlocked), (error.Code, error.Reason));
    },
    ["a refused token is fetched again once"] = async () =>
    {
        var (node, count) = (new Node(expired, stored, expired), 0);
        var client = node.Client(it => (it.Token, it.FetchToken) = (null, _ => Task.FromResult($"t{++count}")));
        await client.GetAnchorAsync("a");
        Equal(Reasons.CredentialExpired, (await Throws<AnchorholdException>(() => client.GetAnchorAsync("a"))).Reason);
        Equal(new[] { "t1", "t2", "t2", "t3" }, node.Requests.Select(it => it.Token));
    },
    ["a search is complete unless it allows a part"] = async () =>
    {
        var node = new Node(Reply("{}"), Reply("{}"));
        var client = node.Client();
        await client.LocateAsync(new LocateRequest());
        await client.LocateAsync(new LocateRequest { AllowPartial = true });
        Equal(JArray.Parse("[{'requireComplete': true}, {'allowPartial': true}]"), node.Requests.Select(it => it.Body));
    },
    ["a node is asked for a format until it has said yes"] = async () =>
    {
        var node = new Node(formatNine, Reply("no such path", 404), formatTen);
        var client = node.Client();
        Equal((false, true), (await client.HasFormatAsync(10), await client.HasFormatAsync(9)));
        await Throws<AnchorholdException>(() => client.HasFormatAsync(10));
        Equal((true, true), (await client.HasFormatAsync(10), await client.HasFormatAsync(10)));
        Equal(Enumerable.Repeat("GetServerInfo", 3), node.Requests.Select(it => it.Method));
    },
    ["an upsert says whether it created the anchor, and an update does not name the field"] = async () =>
    {
        var node = new Node(Reply("{'anchor': {'id': 'a'}, 'created': true}"), stored);
        var (anchor, created) = await node.Client().UpsertAnchorAsync(new() { Alias = "pump" });
        Equal(("a", true), (anchor.Id, created));
        await node.Client().UpdateAnchorAsync(anchor);
        Equal(new bool?[] { true, null }, node.Requests.Select(it => (bool?)it.Body["allowMissing"]));
    },
    ["the format is forgotten with its cluster"] = async () =>
    {
        var restored = Reply("{'code': 'unavailable', 'reason': 'WRONG_CLUSTER', 'retry': 'other_node', 'outcome': 'not_applied', 'metadata': {'cluster_id': 'b'}}", 503);
        var client = new Node(formatTen, restored, stored, formatNine).Client();
        Equal(true, await client.HasFormatAsync(10));
        await client.GetAnchorAsync("a");
        Equal(false, await client.HasFormatAsync(10));
    },
    ["BuildMap gets the whole time of the call"] = async () =>
    {
        var node = new Node(Reply("{}"));
        await node.Client().CallAsync(Methods.BuildMap, new());
        await node.Client().CallAsync(Methods.Locate, new());
        Equal(new[] { true, false }, node.Requests.Select(it => it.TimeoutMs > 100_000));
    },
    ["a resolver keeps the best of five trusted results"] = async () =>
    {
        Step Found(int inliers, bool trusted = true) => Reply(JsonConvert.SerializeObject(new
        {
            anchors = new[] { new { anchor = new { id = "a" }, trusted, trackingFromAnchor = new { }, inliers } },
        }));
        var node = new Node(Found(99, false), Found(50), Found(20));
        var (resolver, best) = (node.Client().CreateResolver(new()), new List<int?>());
        for (var x = 0; x < 7; x++) best.Add((await resolver.AddAsync(FrameAt(2 * x))).FirstOrDefault()?.Inliers);
        Equal(new int?[] { null, 50, 50, 50, 50, 50, 20 }, best);
        Equal(1.0, (double)node.Requests[0].Body["observation"]["gravity"]["y"]);
    },
    ["values keep their meaning in any culture"] = async () =>
    {
        CultureInfo.CurrentCulture = new CultureInfo("") { NumberFormat = { NumberDecimalSeparator = "," } };
        var properties = new Dictionary<string, string> { ["$id"] = "x", ["When"] = "2030-01-02T03:04:05+01:00" };
        var node = new Node(Reply($"{{'anchor': {{'revision': '18446744073709551615', 'properties': {JsonConvert.SerializeObject(properties)},"
            + "'createTime': '2030-01-02T03:04:05.000000600Z'}, 'serving': {'shards': [{'staleness': '0.250s', 'role': 'NEWER'}]}, 'newer': 1}"));
        var read = new ReadOptions { Consistency = Consistency.BoundedStaleness, MaxStaleness = TimeSpan.FromSeconds(1.5) };
        var reply = await node.Client().CallAsync(Methods.GetAnchor, new() { Read = read });
        Equal(new { consistency = "CONSISTENCY_BOUNDED_STALENESS", maxStaleness = "1.5s" }, node.Requests[0].Body["read"]);
        Equal((ulong.MaxValue, properties), (reply.Anchor.Revision, reply.Anchor.Properties));
        Equal(new DateTimeOffset(2030, 1, 2, 3, 4, 5, TimeSpan.Zero).AddTicks(6), reply.Anchor.CreateTime);
        Equal((TimeSpan.FromMilliseconds(250), ReplicaRole.Unspecified), (reply.Serving.Shards[0].Staleness, reply.Serving.Shards[0].Role));
    },
    ["bad arguments are refused before anything is sent"] = async () =>
    {
        var node = new Node(stored);
        foreach (var change in new Action<ClientOptions>[] { it => it.Endpoints = "ahk_key", it => it.Token = "a\nb", it => it.Timeout = TimeSpan.FromHours(1) })
        {
            Equal(false, (await Throws<ArgumentException>(() => node.Client(change).GetAnchorAsync("a"))).Message.Contains("ahk_key"));
        }
        await Throws<ArgumentException>(() => Task.FromResult(new Frame(new byte[5], new(2, 2, 2, 2, 1, 1), default)));
        var rgba = await Throws<ArgumentException>(() => Task.FromResult(new Frame(new byte[16], new(2, 2, 2, 2, 1, 1), default)));
        Equal(true, rgba.Message.Contains("color image to gray"));
        await Throws<ArgumentException>(() => Task.FromResult(Frame.FromJpeg(new byte[4], new(2, 2, 2, 2, 1, 1), default)));
        Equal(0, node.Requests.Count);
    },
};
foreach (var (name, test) in tests.Concat(FrameTests.All).Concat(ResolverTests.All).Concat(PhoneTests.All).Concat(RuntimeTests.All).Concat(TraceTests.All))
{
    Console.WriteLine(name);
    await test();
}

static class Check
{
    public static void Equal(object expected, object actual)
    {
        var (wanted, got) = (JsonConvert.SerializeObject(expected), JsonConvert.SerializeObject(actual));
        if (wanted != got) throw new InvalidOperationException($"expected {wanted}, got {got}");
    }

    public static async Task<T> Throws<T>(Func<Task> call) where T : Exception
    {
        try
        {
            await call();
        }
        catch (T error)
        {
            return error;
        }
        throw new InvalidOperationException($"no {typeof(T).Name}");
    }
}

/// <summary>Each request takes the next step, and the last one repeats.</summary>
sealed class Node(params Step[] script) : HttpMessageHandler
{
    public readonly List<(string Method, string Token, int TimeoutMs, JObject Body, bool IsPacked)> Requests = [];

    public AnchorholdClient Client(Action<ClientOptions> change = null)
    {
        var options = new ClientOptions { Endpoints = "http://127.0.0.1", Token = "secret", Handler = this, Timeout = TimeSpan.FromMinutes(5) };
        change?.Invoke(options);
        return new(options);
    }

    protected override async Task<HttpResponseMessage> SendAsync(HttpRequestMessage request, CancellationToken cancel)
    {
        var (method, bytes) = (request.RequestUri.Segments[^1], await request.Content.ReadAsByteArrayAsync());
        var isPacked = request.Content.Headers.ContentEncoding.Contains("gzip");
        var body = Json.Read<JObject>(isPacked ? Gzip.UnpackIfPacked(bytes) : bytes[(method == "Watch" ? 5 : 0)..]);
        var timeoutMs = method == "Watch" ? 0 : int.Parse(request.Headers.GetValues("connect-timeout-ms").First());
        Requests.Add((method, request.Headers.Authorization.Parameter, timeoutMs, body, isPacked));
        return script[Math.Min(Requests.Count, script.Length) - 1]();
    }
}
