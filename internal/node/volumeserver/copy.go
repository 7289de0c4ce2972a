package volumeserver

import (
	"context"
	"net/netip"
	"strconv"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/nfs/idmap"
	"holdfast/internal/node/copier"
	"holdfast/internal/node/offsite"
	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsclient"
)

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
	asked := ctx
	err = s.readAsLeader(ctx, func(ctx context.Context, v *volume.Volume) (err error) {
		res, err = copier.Run(ctx, copier.Config{
			Volume: v, Spec: s.spec.Load(), Exec: s.space.exec, Owner: s.ownerID, Say: offsite.Progress(ctx), Connect: nfsclient.Connect,
		}, q)
		if err != nil && ctx.Err() != nil && asked.Err() == nil {
			return offsite.ErrInterrupted
		}
		return err
	})
	return res, offsite.Explain(err)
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
