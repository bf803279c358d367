using Anchorhold;
using Anchorhold.Api;

/// <summary>Stands for an app's token service in the manual's examples.</summary>
static class Backend
{
    public static string Endpoints => ClientOptions.FromEnvironment().Endpoints;
    public static string CaPem => ClientOptions.FromEnvironment().CaPem;

    public static async Task<string> FetchTokenAsync(CancellationToken cancel)
    {
        using var client = new AnchorholdClient(ClientOptions.FromEnvironment());
        var request = new CreateTokenRequest { OwnSubject = "example-user", Search = true };
        return (await client.CallAsync(Methods.CreateToken, request, cancel: cancel)).Token;
    }
}
