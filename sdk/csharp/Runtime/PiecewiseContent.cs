#nullable enable
using System;
using System.IO;
using System.Net;
using System.Net.Http;
using System.Threading.Tasks;

namespace Anchorhold
{
    /// <summary>A request's body, written in pieces. Mono's TLS takes quadratic time for one write: 3 s for 10 MiB.</summary>
    internal sealed class PiecewiseContent : HttpContent
    {
        private const int PieceBytes = 64 << 10;

        private readonly byte[] body;
        private readonly Action onPiece;

        public PiecewiseContent(byte[] body, Action onPiece) => (this.body, this.onPiece) = (body, onPiece);

        protected override async Task SerializeToStreamAsync(Stream stream, TransportContext? context)
        {
            for (var sent = 0; sent < body.Length; sent += PieceBytes)
            {
                await stream.WriteAsync(body.AsMemory(sent, Math.Min(PieceBytes, body.Length - sent))).ConfigureAwait(false);
                onPiece();
            }
        }

        protected override bool TryComputeLength(out long length)
        {
            length = body.Length;
            return true;
        }
    }
}
