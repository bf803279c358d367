// Hosts and resolves an anchor with AR Foundation 5. This sample has not been compiled or run in Unity.
//
// Lock the screen to landscape left: the camera's pose then has the axes of the sensor's image.
using System;
using System.Collections.Generic;
using System.Threading;
using System.Threading.Tasks;
using Anchorhold;
using Unity.Collections;
using UnityEngine;
using UnityEngine.XR.ARFoundation;
using UnityEngine.XR.ARSubsystems;
using Api = Anchorhold.Api;

public sealed class SharedAnchor : MonoBehaviour
{
    public ARCameraManager cameraManager;
    [Tooltip("Where the user put the anchor, and where it is drawn.")] public Transform marker;
    public string endpoints = "https://anchors.example:6480";
    [Tooltip("From your backend. Never ship an API key.")] public string token;

    private readonly List<Frame> frames = new();
    private readonly CancellationTokenSource destroyed = new();
    private AnchorholdClient client;
    private Resolver resolver;

    /// <summary>Call it a dozen times while the user walks around the marker.</summary>
    public void Capture()
    {
        if (CurrentFrame() is { } frame) frames.Add(frame);
    }

    public async Task<string> HostAsync(double latitude, double longitude)
    {
        var pose = new Api.Pose { Geo = new() { LatitudeDeg = latitude, LongitudeDeg = longitude } };
        var hosted = await client.HostAsync(frames, PoseOf(marker), new Api.Anchor { Pose = pose }, destroyed.Token);
        frames.Clear();
        return hosted.Anchor.Id;
    }

    public void Resolve(string id) => resolver = client.CreateResolver(new() { Anchors = new() { Ids = { id } } });

    private void Awake() => client = new AnchorholdClient(new ClientOptions { Endpoints = endpoints, Token = token });

    private async void Update()
    {
        if (resolver == null || !resolver.Wants(PoseOf(cameraManager.transform)) || CurrentFrame() is not { } frame) return;
        try
        {
            foreach (var found in await resolver.AddAsync(frame, destroyed.Token))
            {
                var (p, q) = (found.Pose.Position, found.Pose.Rotation);
                marker.SetPositionAndRotation(new Vector3(p.X, p.Y, p.Z), new Quaternion(q.X, q.Y, q.Z, q.W));
            }
        }
        catch (OperationCanceledException)
        {
        }
        catch (AnchorholdException error)
        {
            Debug.LogException(error);
            resolver = null;
        }
    }

    private void OnDestroy()
    {
        destroyed.Cancel();
        client.Dispose();
    }

    private static UnityPose PoseOf(Transform of)
    {
        var (p, q) = (of.position, of.rotation);
        return new UnityPose(new(p.x, p.y, p.z), new(q.x, q.y, q.z, q.w));
    }

    private Frame CurrentFrame()
    {
        if (!cameraManager.TryGetIntrinsics(out var lens) || !cameraManager.TryAcquireLatestCpuImage(out var image)) return null;
        using (image)
        {
            var size = new Vector2Int(640, 640 * image.height / image.width);
            var conversion = new XRCpuImage.ConversionParams(image, TextureFormat.R8) { outputDimensions = size };
            using var gray = new NativeArray<byte>(size.x * size.y, Allocator.Temp);
            image.Convert(conversion, gray);
            var scale = (float)size.x / lens.resolution.x;
            var (focal, center) = (lens.focalLength * scale, lens.principalPoint * scale);
            var camera = new Intrinsics(size.x, size.y, focal.x, focal.y, center.x, center.y);
            return new Frame(gray.ToArray(), camera, PoseOf(cameraManager.transform));
        }
    }
}
