#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;
using System.Numerics;

namespace Anchorhold
{
    /// <summary>One ASN.1 value in DER. Malformed input throws a FormatException.</summary>
    internal sealed class Der
    {
        public const byte Boolean = 0x01, Integer = 0x02, UtcTime = 0x17;

        private readonly int headerBytes;
        private List<Der>? children;

        /// <summary>Reads the value that starts at an offset.</summary>
        public Der(byte[] bytes, int offset = 0)
        {
            var left = bytes.Length - offset;
            if (left < 2) throw Malformed();
            int length = bytes[offset + 1];
            var lengthBytes = length < 0x80 ? 0 : length - 0x80;
            headerBytes = 2 + lengthBytes;
            if (length == 0x80 || lengthBytes > 3 || headerBytes > left) throw Malformed();
            if (lengthBytes > 0) length = (int)Unsigned(bytes.AsSpan(offset + 2, lengthBytes).ToArray());
            if (length > left - headerBytes) throw Malformed();
            Raw = bytes.AsSpan(offset, headerBytes + length).ToArray();
        }

        /// <summary>Tag, length and content.</summary>
        public byte[] Raw { get; }

        public byte Tag => Raw[0];
        public byte[] Content => Raw.AsSpan(headerBytes).ToArray();
        public BigInteger Number => Unsigned(Content);

        /// <summary>The content of a bit string, without its count of unused bits.</summary>
        public byte[] Bits => Content.Skip(1).ToArray();

        public IReadOnlyList<Der> Children
        {
            get
            {
                if (children != null) return children;
                var read = new List<Der>();
                for (var offset = headerBytes; offset < Raw.Length; offset += read[^1].Raw.Length) read.Add(new Der(Raw, offset));
                return children = read;
            }
        }

        /// <summary>An object identifier in dotted form.</summary>
        public string Oid
        {
            get
            {
                var (arcs, arc) = (new List<BigInteger>(), BigInteger.Zero);
                foreach (var part in Content)
                {
                    arc = arc << 7 | part & 0x7F;
                    if (part >= 0x80) continue;
                    // The first number holds two arcs.
                    if (arcs.Count == 0) arcs.Add(BigInteger.Min(arc / 40, 2));
                    arcs.Add(arcs.Count == 1 ? arc - 40 * arcs[0] : arc);
                    arc = 0;
                }
                return string.Join(".", arcs);
            }
        }

        public Der this[int index] => index < Children.Count ? Children[index] : throw Malformed();

        /// <summary>Reads big-endian bytes.</summary>
        public static BigInteger Unsigned(IEnumerable<byte> bytes) => new(Enumerable.Reverse(bytes).Append((byte)0).ToArray());

        private static FormatException Malformed() => new("malformed DER");
    }
}
