package volumeserver

import (
	"context"
	"errors"
	"net/netip"
	"strconv"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/backup/offsite"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/copier"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/idmap"
	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsclient"
)

// errPassInterrupted makes the node that was asked repeat the pass on the next leader.
var errPassInterrupted = cause.Errorf(cause.NotLeader,
	"the volume's leader changed during the pass. What has been copied is kept: run the command again")

// runningPass describes a pass that is writing to the volume.
type runningPass struct {
	from string
	spec *config.VolumeSpec // its exports are being copied
}

// copyPass makes a pass of the copy from the volume's predecessor, after any that is running.
func (s *Server) copyPass(ctx context.Context, q api.CopyRequest) (res api.CopyResult, err error) {
	if len(s.copying) > 0 {
		apiserver.Progress(ctx, "waiting for another pass to end")
	}
	select {
	case s.copying <- struct{}{}:
		defer func() { <-s.copying }()
	case <-ctx.Done():
		return res, context.Cause(ctx)
	}

	spec := s.spec.Load()
	if !q.DryRun {
		s.pass.Store(&runningPass{from: q.From, spec: spec})
		defer s.pass.Store(nil)
	}

	asked := ctx
	err = s.readAsLeader(ctx, func(ctx context.Context, v *volume.Volume) (err error) {
		res, err = copier.Run(ctx, copier.Config{
			Volume: v, Spec: spec, Exec: s.space.exec, Owner: s.ownerID, Say: offsite.Progress(ctx), Connect: nfsclient.Connect,
		}, q)
		if err != nil && ctx.Err() != nil && asked.Err() == nil {
			return errPassInterrupted
		}
		return err
	})
	if errors.Is(err, gateway.ErrNotServing) {
		return res, errPassInterrupted
	}
	return res, cause.Final(err)
}

// ownerID asks the name service for the ID of an owner in NFSv4.
func (s *Server) ownerID(ctx context.Context, name string, group bool) (uint32, bool) {
	text, settled := s.access.groups.Owner(netip.Addr{}, name, group)
	if settled != nil {
		idmap.Wait(ctx, settled)
		text, _ = s.access.groups.Owner(netip.Addr{}, name, group)
	}
	id, err := strconv.ParseUint(text, 10, 32)
	return uint32(id), err == nil
}
