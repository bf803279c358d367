// The key or token of a client, and when FetchToken is called again after an error.
#nullable enable
using System;
using System.Diagnostics;
using System.Linq;
using System.Net.Http;
using System.Text.RegularExpressions;
using System.Threading;
using System.Threading.Tasks;

namespace Anchorhold
{
    internal sealed class Credential
    {
        // Refusals in a row after which a call fails.
        private const int TriesMax = 3;
        // The whole client pauses after a refusal, and twice as long after the next.
        private const double PauseMsMin = 100;
        private const double PauseMsMax = 30_000;
        // During a longer pause, calls fail at once with the last error.
        private const double WaitMsMax = 1000;
        // An HTTP status in an error's text, and no port, part of a URL or an id, or duration.
        private const string Status = @"(?i)(?:(?:status|code)\W{0,3}|(?<![\w.:/=-]))(40[0-4]|429|5\d\d)(?![\w/-]|\.\d| ms)";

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
            lock (gate) return !IsFinal(cause) && (!IsRefusal(cause) || pause.Failures < TriesMax);
        }

        private static bool IsFinal(Exception? error) =>
            error is ArgumentException or UnauthorizedAccessException or AnchorholdException { Failure: { Retry: "never" } };

        /// <summary>Whether it is final, or the first status that it or its causes name is 400 to 404.</summary>
        private static bool IsRefusal(Exception? error)
        {
            if (IsFinal(error)) return true;
            for (; error != null; error = error.InnerException)
            {
                if (error is AnchorholdException ours) return ours.Failure.Retry is "never" or "new_credential";
                // The property is missing in .NET Standard 2.1.
                var status = (error as HttpRequestException)?.GetType().GetProperty("StatusCode")?.GetValue(error);
                var named = Regex.Match($"{status:D} {error.Message}", Status);
                if (named.Success) return named.Groups[1].Value.StartsWith("40", StringComparison.Ordinal);
            }
            return false;
        }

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
            catch (Exception cause) when (IsRefusal(cause))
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
