using System.Reflection;

/// <summary>
/// Mono has two implementations of HttpClientHandler, and chooses one when it is built. Debian's Mono has SocketsHttpHandler,
/// and Unity on Windows and with IL2CPP has the older MonoWebRequestHandler.
/// </summary>
static class OldHandler
{
    private const BindingFlags Any = BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.Static | BindingFlags.Instance;

    public static bool IsActive()
    {
        using var handler = new HttpClientHandler();
        return typeof(HttpClientHandler).GetField("_delegatingHandler", Any)?.GetValue(handler).GetType().Name == "MonoWebRequestHandler";
    }

    /// <summary>Writes a copy of Mono's System.Net.Http.dll that chooses the older one, for MONO_PATH.</summary>
    public static void Write(string folder)
    {
        var assembly = typeof(HttpClientHandler).Assembly;
        var bytes = File.ReadAllBytes(assembly.Location);
        // The method is `newobj CONSTRUCTOR; ret`.
        var code = typeof(HttpClientHandler).GetMethod("CreateDefaultHandler", Any).GetMethodBody().GetILAsByteArray();
        var constructor = assembly.GetType("System.Net.Http.MonoWebRequestHandler").GetConstructor(Any & ~BindingFlags.Static, null, [], null);
        BitConverter.GetBytes(constructor.MetadataToken).CopyTo(bytes, bytes.AsSpan().IndexOf(code) + 1);
        Directory.CreateDirectory(folder);
        File.WriteAllBytes(Path.Combine(folder, "System.Net.Http.dll"), bytes);
    }
}
