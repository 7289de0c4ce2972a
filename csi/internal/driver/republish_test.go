package driver

import (
	"net/netip"
	"path/filepath"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
)

// TestFailedRepublishKeepsMount repeats the call for a running pod, as a restarted kubelet does.
func TestFailedRepublishKeepsMount(t *testing.T) {
	const id = "/data"
	mounter := new(userMounter)
	node := NewNode("a", netip.MustParseAddrPort("127.0.0.1:2049"), mounter)

	// The directory does not exist, so that even root cannot apply the group.
	target := filepath.Join(t.TempDir(), "mount")
	mounter.table.Store(target, &Mount{Source: node.source(id)})

	capability := shared()
	capability.GetMount().VolumeMountGroup = "1000"
	request := &csi.NodePublishVolumeRequest{VolumeId: id, TargetPath: target, VolumeCapability: capability}
	_, err := node.NodePublishVolume(t.Context(), request)
	wantCode(t, err, codes.Internal, "apply fsGroup")

	if _, mounted := mounter.table.Load(target); !mounted {
		t.Error("the pod's volume was unmounted, want it to stay")
	}
}
