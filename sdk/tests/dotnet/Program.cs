// Runs the commands of test_cases.py with the C# SDK.
using Anchorhold;
using Anchorhold.Api;
using Newtonsoft.Json;

AnchorholdClient client = null;
IAsyncEnumerator<WatchResponse> watch = null;
var events = new Queue<WatchEvent>();
var ascii = new JsonSerializerSettings { StringEscapeHandling = StringEscapeHandling.EscapeNonAscii };

while (Console.ReadLine() is { } line)
{
    try
    {
        Console.WriteLine(JsonConvert.SerializeObject(new { result = await Run(JsonConvert.DeserializeObject<Request>(line)) }, ascii));
    }
    catch (AnchorholdException error)
    {
        Console.WriteLine(JsonConvert.SerializeObject(new { error = $"{error.Reason} {error.Message}" }, ascii));
    }
}

async Task<object> Run(Request it)
{
    var (anchor, space) = (new Anchor { Pose = new() { Local = new() { Space = it.Space, XM = it.X } } }, new Space { Local = it.Space });
    switch (it.Command)
    {
        case "connect":
            var options = ClientOptions.FromEnvironment();
            (options.Endpoints, options.Token, options.Timeout) = (it.Endpoints, null, TimeSpan.FromSeconds(it.TimeoutS));
            options.FetchToken = _ => Task.FromResult(it.Tokens.Count > 1 ? it.Tokens.Dequeue() : it.Tokens.Peek());
            client?.Dispose();
            client = new AnchorholdClient(options);
            return null;
        case "create":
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
            return client.ListAnchorsAsync(new() { Space = space, PageSize = it.PageSize }).ToBlockingEnumerable().Select(one => one.Id).ToList();
        case "watch":
            watch = client.WatchAsync(new() { Space = space }).GetAsyncEnumerator();
            return await watch.MoveNextAsync();
        case "next":
            while (events.Count == 0 && await watch.MoveNextAsync()) events = new(watch.Current.Events);
            var next = events.Dequeue();
            return new[] { next.Type.ToString().ToLowerInvariant(), next.Anchor.Id };
        case "host":
            return (await client.HostAsync(Capture.Frames, Capture.Placed, anchor)).Anchor.Id;
        case "resolve":
            var query = new LocalizeRequest { Anchors = new() { Ids = { it.Id } } };
            var found = await Task.WhenAll(Enumerable.Range(0, it.Count).Select(_ => client.CreateResolver(query).AddAsync(Capture.LaterFrame)));
            return from one in found.SelectMany(all => all)
                   let p = one.Pose.Position
                   let q = one.Pose.Rotation
                   select new[] { p.X, p.Y, p.Z, q.X, q.Y, q.Z, q.W };
        default:
            throw new ArgumentException(it.Command);
    }
}

record Request(
    string Command, string Endpoints, Queue<string> Tokens, double TimeoutS, uint Space, double X, string Id, string Key, string Value,
    uint PageSize, int Count);
