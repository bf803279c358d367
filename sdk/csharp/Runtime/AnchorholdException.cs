#nullable enable
using System;
using System.Collections.Generic;
using System.Text;
using Newtonsoft.Json;

namespace Anchorhold
{
    /// <summary>A call failed, after all retries that were safe.</summary>
    public sealed class AnchorholdException : Exception
    {
        /// <summary>For FetchToken: your backend refuses the user, with a reason such as <see cref="Reasons.SubjectBlocked"/>.</summary>
        public AnchorholdException(string reason, string message)
            : this(new Failure { Code = "permission_denied", Reason = reason, Message = message, Retry = "never", Outcome = "not_applied" })
        {
        }

        internal AnchorholdException(Failure failure, Exception? cause = null)
            : base(failure.Reason.Length == 0 ? failure.Message : $"{failure.Reason}: {failure.Message}", cause)
        {
            Failure = failure;
        }

        /// <summary>One of <see cref="Reasons"/>. Empty if no node gave one.</summary>
        public string Reason => Failure.Reason;

        /// <summary>The Connect code, such as "not_found".</summary>
        public string Code => Failure.Code;

        /// <summary>Facts that belong to the reason, such as "current_etag".</summary>
        public IReadOnlyDictionary<string, string> Metadata => Failure.Metadata;

        /// <summary>What is wrong with each invalid field, by its path.</summary>
        public IReadOnlyDictionary<string, string> Violations => Failure.Violations;

        /// <summary>
        /// Whether a write may have been applied. Repeat it unchanged with <see cref="RequestId"/> within 10 minutes.
        /// </summary>
        public bool OutcomeUnknown { get; internal set; }

        /// <summary>The id of the write, if the call was one.</summary>
        public string? RequestId { get; internal set; }

        internal Failure Failure { get; }

        /// <summary>An error that the client has found, with advice as a node would give it.</summary>
        internal static AnchorholdException Local(string code, string message, string retry, string outcome, Exception? cause = null) =>
            new(new Failure { Code = code, Message = message, Retry = retry, Outcome = outcome }, cause);

        /// <summary>An attempt to which no node has answered. HttpClient does not tell whether the request left.</summary>
        internal static AnchorholdException Unanswered(string code, string message, Exception? cause = null) =>
            Local(code, message, "other_node", "unknown", cause);

        /// <summary>The error in a response. One without advice comes from a proxy.</summary>
        internal static AnchorholdException Of(string endpoint, int status, byte[] body)
        {
            if (Parse(body) is { Retry: { Length: > 0 } } failure) return new AnchorholdException(failure);
            var message = $"{endpoint} answered HTTP {status}: {Encoding.UTF8.GetString(body, 0, Math.Min(body.Length, 200)).Trim()}";
            if (status is < 400 or >= 500 or 408) return Unanswered("unavailable", message);
            var refusal = new Failure { Code = "unknown", Message = message, Retry = status == 429 ? "any_node" : "never", Outcome = "not_applied" };
            return new AnchorholdException(refusal);
        }

        private static Failure? Parse(byte[] body)
        {
            try
            {
                return Json.Read<Failure>(body);
            }
            catch (JsonException)
            {
                return null;
            }
        }
    }

    /// <summary>An error as a node describes it, with its advice.</summary>
    internal sealed class Failure
    {
        [Preserve] public string Code { get; set; } = "";
        [Preserve] public string Message { get; set; } = "";
        [Preserve] public string Reason { get; set; } = "";
        [Preserve] public string Retry { get; set; } = "";
        [Preserve] public string Outcome { get; set; } = "";
        [Preserve] public double RetryAfterMs { get; set; }
        [Preserve] public Dictionary<string, string> Metadata { get; set; } = new();
        [Preserve] public Dictionary<string, string> Violations { get; set; } = new();
    }
}
