// The key or token of a client, and when FetchToken is called again after an error.
#nullable enable
using System;
using System.Diagnostics;
using System.IO;
using System.Linq;
using System.Net;
using System.Net.Http;
using System.Net.Sockets;
using System.Text.RegularExpressions;
using System.Threading;
using System.Threading.Tasks;

namespace Anchorhold
{
    internal sealed class Credential
    {
        // Failures in a row, other than of the network, after which a call fails.
        private const int TriesMax = 3;
        // The whole client pauses after such a failure, and twice as long after the next.
        private const double PauseMsMin = 100;
        private const double PauseMsMax = 30_000;
        // During a longer pause, calls fail at once with the last error.
        private const double WaitMsMax = 1000;

        private readonly Func<CancellationToken, Task<string>>? fetchToken;
        private readonly object gate = new();
        private readonly Stopwatch clock = Stopwatch.StartNew();
        private Task<string>? token;
        private (int Failures, double UntilMs, Exception? Cause) pause;

        public Credential(ClientOptions options)
        {
            if ((options.Token == null) == (options.FetchToken == null)) throw new ArgumentException("set either Token or FetchToken");
            fetchToken = options.FetchToken;
            if (options.Token != null) token = Task.FromResult(Checked(options.Token));
        }

        public bool IsFetched => fetchToken != null;

        /// <summary>Concurrent calls share one fetch.</summary>
        public Task<string> GetAsync(CancellationToken closed)
        {
            lock (gate)
            {
                var waitMs = Math.Max(pause.UntilMs - clock.ElapsedMilliseconds, 0);
                return token ??= waitMs > WaitMsMax ? Task.FromException<string>(pause.Cause) : Task.Run(() => FetchAsync(waitMs, closed), closed);
            }
        }

        /// <summary>Returns whether there may be another token.</summary>
        public bool Discard(Task<string> refused)
        {
            if (!IsFetched) return false;
            lock (gate) token = token == refused ? null : token;
            return true;
        }

        /// <summary>Whether a call goes on after a fetch has failed. One that ran out of time has no cause.</summary>
        public bool MayFetchAgain(Exception? cause)
        {
            if (cause is ArgumentException or UnauthorizedAccessException or AnchorholdException { Failure: { Retry: "never" } }) return false;
            lock (gate) return cause == null || IsOfNetwork(cause) || pause.Failures < TriesMax;
        }

        private static bool IsOfNetwork(Exception? error) => error switch
        {
            null or FileNotFoundException or UnauthorizedAccessException or ArgumentException => false,
            AnchorholdException ours => ours.Failure.Retry is not ("never" or "new_credential"),
            WebException web => web.Status != WebExceptionStatus.ProtocolError,
            HttpRequestException http => http.InnerException != null || !HasStatus(http),
            IOException or SocketException or TimeoutException or OperationCanceledException => true,
            _ => IsOfNetwork(error.InnerException),
        };

        /// <summary>The property is missing in .NET Standard 2.1, and Mono names the status only in the message.</summary>
        private static bool HasStatus(HttpRequestException error) =>
            error.GetType().GetProperty("StatusCode")?.GetValue(error) != null || Regex.IsMatch(error.Message, @"(^|\s)[345]\d\d\b");

        private static string Checked(string? secret)
        {
            var word = secret?.Trim() ?? "";
            if (word.Length > 0 && word.All(it => it is >= '!' and <= '~')) return word;
            throw new ArgumentException("a key or token is one word of ASCII characters");
        }

        private async Task<string> FetchAsync(double waitMs, CancellationToken closed)
        {
            await Task.Delay(TimeSpan.FromMilliseconds(waitMs), closed).ConfigureAwait(false);
            try
            {
                var secret = Checked(await fetchToken!(closed).ConfigureAwait(false));
                lock (gate) pause = default;
                return secret;
            }
            catch (Exception cause) when (!IsOfNetwork(cause))
            {
                lock (gate)
                {
                    var pauseMs = Math.Min(PauseMsMin * Math.Pow(2, pause.Failures), PauseMsMax);
                    pause = (pause.Failures + 1, clock.ElapsedMilliseconds + pauseMs, cause);
                }
                throw;
            }
        }
    }
}
