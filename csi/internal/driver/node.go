package driver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sync/singleflight"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/csi/internal/relay"
)

// Node implements csi.NodeServer. It mounts a claim directly for each pod. All mounts of a machine
// share one connection, so staging would save nothing.
type Node struct {
	csi.UnimplementedNodeServer
	id      string
	relay   netip.AddrPort
	mounter Mounter
	pings   singleflight.Group
	// System calls block while the volume is down. These keep repeated calls from piling up.
	changes, queries inFlight
}

// NewNode returns the Node for a machine whose relay has the given address.
func NewNode(id string, relay netip.AddrPort, m Mounter) *Node {
	return &Node{id: id, relay: relay, mounter: m}
}

// NodeGetInfo implements csi.NodeServer.
func (n *Node) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: n.id}, nil
}

// NodeGetCapabilities implements csi.NodeServer.
func (n *Node) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	resp := &csi.NodeGetCapabilitiesResponse{}
	for _, rpc := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_GET_VOLUME_STATS,
		csi.NodeServiceCapability_RPC_GET_VOLUME_HEALTH,
		csi.NodeServiceCapability_RPC_GET_STORAGE_HEALTH,
		csi.NodeServiceCapability_RPC_VOLUME_MOUNT_GROUP, // the kubelet then leaves fsGroup to the driver
	} {
		resp.Capabilities = append(resp.Capabilities, &csi.NodeServiceCapability{
			Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: rpc}},
		})
	}
	return resp, nil
}

func (n *Node) source(id string) string { return n.relay.Addr().String() + ":" + id }

// ping calls relay.Ping, once for all the pods that start together.
func (n *Node) ping(ctx context.Context) error {
	_, err, _ := n.pings.Do("", func() (any, error) { return nil, relay.Ping(context.WithoutCancel(ctx), n.relay) })
	return err
}

// NodePublishVolume implements csi.NodeServer.
func (n *Node) NodePublishVolume(ctx context.Context, req *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	id := req.GetVolumeId()
	target := req.GetTargetPath()
	capability := req.GetVolumeCapability()
	if id == "" || target == "" {
		return nil, missing("a volume ID and a target path")
	}
	if err := checkCapabilities(capability); err != nil {
		return nil, err
	}
	if !isPath(id) || id == "/" || id+"/" == claimsDir {
		return nil, status.Errorf(codes.NotFound, "the volume handle %q must be the path of an export, such as /data, that holds no claims", id)
	}
	options, _ := parseMountOptions(capability.GetMount().GetMountFlags()) // they were just checked
	mode := capability.GetAccessMode().GetMode()
	if req.GetReadonly() || mode == csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY || mode == csi.VolumeCapability_AccessMode_SINGLE_NODE_READER_ONLY {
		options.flags |= unix.MS_RDONLY
	}
	group := capability.GetMount().GetVolumeMountGroup()
	gid, err := strconv.ParseUint(group, 10, 31)
	if group != "" && err != nil {
		return nil, invalid("the group %q is not a number", group)
	}
	return &csi.NodePublishVolumeResponse{}, n.changes.do(target, func() error {
		if err := n.mount(ctx, id, target, options); err != nil || group == "" || options.flags&unix.MS_RDONLY != 0 {
			return err
		}
		if err := giveToGroup(target, uint32(gid)); err != nil {
			// The kubelet does not unpublish after a failure.
			return status.Errorf(codes.Internal, "apply fsGroup to %s, which needs the export options rw and no_root_squash: %v", id, errors.Join(err, n.unmount(target)))
		}
		return nil
	})
}

func (n *Node) mount(ctx context.Context, id, target string, o mountOptions) error {
	want := Mount{Source: n.source(id), ReadOnly: o.flags&unix.MS_RDONLY != 0}
	switch have, err := n.mounter.Mounted(target); {
	case err != nil:
		return status.Error(codes.Internal, err.Error())
	case have != nil && *have != want:
		return status.Errorf(codes.AlreadyExists, "%s has another mount: %+v", target, *have)
	case have != nil:
		return nil
	}
	// Without a leader, mount(2) would block, and the pod's events would not say why.
	if err := n.ping(ctx); err != nil {
		return status.Error(codes.Unavailable, err.Error())
	}
	if err := os.MkdirAll(target, 0o750); err != nil {
		return status.Errorf(codes.Internal, "create the mount point: %v", err)
	}
	data := fmt.Sprintf("%s,proto=tcp,sec=sys,addr=%s,clientaddr=%[2]s,port=%d", strings.Join(o.data, ","), n.relay.Addr(), n.relay.Port())
	err := n.mounter.Mount(want.Source, target, o.flags, data)
	if err == nil {
		return nil
	}
	_ = unix.Rmdir(target) // an empty directory does no harm
	code := codes.Internal
	remedy := "see this node's kernel log"
	switch err {
	case unix.ENOENT, unix.EACCES, unix.EPERM:
		code = codes.NotFound
		remedy = "check with `holdfast export list` that the export exists and admits this node with the option insecure, and that this node mounts the volume only through the driver"
	case unix.ENODEV, unix.EPROTONOSUPPORT:
		code = codes.FailedPrecondition
		remedy = "install the kernel modules nfs and nfsv4 on this node"
	case unix.EINVAL:
		code = codes.InvalidArgument
		remedy = "correct the mountOptions of the PersistentVolume"
	}
	return status.Errorf(code, "mount %s with %s: %v; %s", id, data, err, remedy)
}

// giveToGroup applies fsGroup to a claim's top directory. New files inherit the group from there.
func giveToGroup(dir string, gid uint32) error {
	const bits = unix.S_ISGID | unix.S_IRWXG
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil || (st.Gid == gid && st.Mode&bits == bits) {
		return err
	}
	if err := unix.Chown(dir, -1, int(gid)); err != nil {
		return err
	}
	return unix.Chmod(dir, st.Mode&^unix.S_IFMT|bits)
}

// NodeUnpublishVolume implements csi.NodeServer.
func (n *Node) NodeUnpublishVolume(_ context.Context, req *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	target := req.GetTargetPath()
	if req.GetVolumeId() == "" || target == "" {
		return nil, missing("a volume ID and a target path")
	}
	return &csi.NodeUnpublishVolumeResponse{}, n.changes.do(target, func() error {
		if err := n.unmount(target); err != nil {
			return status.Errorf(codes.Internal, "unmount %s: %v", target, err)
		}
		return nil
	})
}

func (n *Node) unmount(target string) error {
	err := n.mounter.Unmount(target)
	if err == nil || errors.Is(err, unix.EINVAL) { // nothing is mounted there
		err = unix.Rmdir(target)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// statfs describes the claim that is mounted at a path.
func (n *Node) statfs(id, target string) (st unix.Statfs_t, err error) {
	err = n.queries.do(target, func() error {
		m, err := n.mounter.Mounted(target)
		if err == nil && (m == nil || m.Source != n.source(id)) {
			return status.Errorf(codes.NotFound, "%s is not mounted at %s", id, target)
		}
		if err == nil {
			err = unix.Statfs(target, &st)
		}
		if err != nil {
			return status.Errorf(codes.Internal, "query %s: %v; check `holdfast export list`, and restart the pod", id, err)
		}
		return nil
	})
	return st, err
}

// NodeGetVolumeStats returns a claim's quota and usage.
func (n *Node) NodeGetVolumeStats(_ context.Context, req *csi.NodeGetVolumeStatsRequest) (*csi.NodeGetVolumeStatsResponse, error) {
	if req.GetVolumeId() == "" || req.GetVolumePath() == "" {
		return nil, missing("a volume ID and a path")
	}
	st, err := n.statfs(req.GetVolumeId(), req.GetVolumePath())
	return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{
		{Unit: csi.VolumeUsage_BYTES, Total: int64(st.Blocks) * st.Bsize, Used: int64(st.Blocks-st.Bfree) * st.Bsize, Available: int64(st.Bavail) * st.Bsize},
		{Unit: csi.VolumeUsage_INODES, Total: int64(st.Files), Used: int64(st.Files - st.Ffree), Available: int64(st.Ffree)},
	}}, err
}

// NodeGetVolumeHealth reports whether pods on this machine can use a claim.
func (n *Node) NodeGetVolumeHealth(ctx context.Context, req *csi.NodeGetVolumeHealthRequest) (*csi.NodeGetVolumeHealthResponse, error) {
	id := req.GetVolumeId()
	switch {
	case id == "":
		return nil, missing("a volume ID")
	case !isPath(id):
		return nil, status.Errorf(codes.NotFound, "%q is not the path of an export", id)
	}
	health := &csi.VolumeHealth{VolumeId: id}
	if err := n.ping(ctx); err != nil {
		health = inaccessible(id, "Unreachable", err)
	} else if _, err := n.statfs(id, req.GetVolumePublishPath()); status.Code(err) == codes.Internal {
		health = inaccessible(id, "BrokenMount", errors.New(status.Convert(err).Message()))
	}
	return &csi.NodeGetVolumeHealthResponse{VolumeHealth: health}, nil
}

// NodeGetStorageHealth reports whether this machine reaches the volume's leader.
func (n *Node) NodeGetStorageHealth(ctx context.Context, _ *csi.NodeGetStorageHealthRequest) (*csi.NodeGetStorageHealthResponse, error) {
	resp := &csi.NodeGetStorageHealthResponse{}
	if err := n.ping(ctx); err != nil {
		resp.BackendHealth = []*csi.NodeGetStorageHealthResponse_StorageBackendHealth{
			{Status: csi.StorageHealthErrorType_STORAGE_UNREACHABLE, Reason: "Unreachable", Message: err.Error()},
		}
	}
	return resp, nil
}
