// The frames of AR Foundation 5 on a phone or tablet. Do not use it on a headset, where the camera's transform is the head's.
using System;
using Anchorhold;
using Unity.Collections;
using UnityEngine;
using UnityEngine.XR.ARFoundation;
using UnityEngine.XR.ARSubsystems;

public sealed class PhoneCamera : FrameSource
{
    private const int ImageWidthMax = 640;

    public ARCameraManager cameraManager;

    public override Transform SessionSpace => cameraManager.transform.parent;

    public override UnityPose Pose => PoseOf(cameraManager.transform.localPosition, cameraManager.transform.localRotation);

    public override Frame Take()
    {
        if (!cameraManager.TryGetIntrinsics(out var lens) || !cameraManager.TryAcquireLatestCpuImage(out var image)) return null;
        using (image)
        {
            var width = Math.Min(ImageWidthMax, image.width);
            var size = new Vector2Int(width, width * image.height / image.width);
            var conversion = new XRCpuImage.ConversionParams(image, TextureFormat.R8) { outputDimensions = size };
            using var gray = new NativeArray<byte>(size.x * size.y, Allocator.Temp);
            image.Convert(conversion, gray);
            var (focal, center) = (lens.focalLength, lens.principalPoint);
            var camera = new Intrinsics(lens.resolution.x, lens.resolution.y, focal.x, focal.y, center.x, center.y);
            // The image keeps the sensor's orientation, and the camera's transform turns with the screen.
            return new Frame(gray.ToArray(), size.x, size.y, camera, Pose, (UnityScreenOrientation)Screen.orientation);
        }
    }
}
