package volumeserver

import (
	"context"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/server/denial"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
)

// denialInterval is how often a leader records a refused client as an event. A refusal must also be
// that old, because it may be part of a negotiation.
const denialInterval = 5 * time.Second

// noteDenial implements the OnDenial of the volume and of the gateway. Only a leader keeps records,
// since the others may be applying old entries.
func (a *access) noteDenial(req *volume.Request) {
	if a.recordsDenials.Load() > 0 {
		a.denials.Add(denial.AttemptOf(req), len(req.Rules))
	}
}

// refusedClients explains the recent refusals that are at least minAge old, the latest first.
func (s *Server) refusedClients(minAge time.Duration) (all []api.RefusedClient) {
	records := s.access.denials.Records()
	for newer, record := range records {
		// A client that falls back from NFSv4 to NFSv3 reveals the path that it wants. An older
		// refusal says nothing about this attempt, which may have failed for another reason.
		namesExport := func(other denial.Record) bool {
			return other.Client == record.Client && other.Kind == volume.DeniedEntry && other.Export != 0
		}
		superseded := record.Export == 0 && slices.ContainsFunc(records[:newer], namesExport)

		refused, stillRefused := record.Explain(s.name, s.access.exports)
		negotiated := refused.Reason == api.RefusedSecurity && s.usesExport(&record)
		if superseded || !stillRefused || negotiated {
			s.access.denials.Forget(record.Attempt)
			continue
		}

		// Attempts that differ in ways that do not matter have the same explanation.
		i := slices.IndexFunc(all, func(other api.RefusedClient) bool {
			return other.Command == refused.Command && other.Text == refused.Text
		})
		if i >= 0 {
			all[i].Times += refused.Times
		} else if time.Since(record.First) >= minAge {
			all = append(all, refused)
		}
	}
	return all
}

// usesExport reports whether a refused client has a connection that uses the export with the
// protection that the export demands.
func (s *Server) usesExport(record *denial.Record) bool {
	request := volume.Request{Rules: s.access.exports.Rules(record.Client)}
	accepted := func(use exportUse) bool {
		request.Call.Auth.Flavor = use.flavor
		request.Transport = use.transport
		_, ok := request.Rule(use.export)
		return ok && use.export == record.Export
	}

	return slices.ContainsFunc(s.clientConns(), func(conn *clientConn) bool {
		return exportfs.Canonical(conn.RemoteAddr().Addr()) == record.Client && conn.exportUses.any(accepted)
	})
}

// recordDenials records refused clients as events, one at a time, until the leadership has ended.
func (s *Server) recordDenials(ctx context.Context) {
	for wait.Pause(ctx, denialInterval) {
		for _, refused := range slices.Backward(s.refusedClients(denialInterval)) {
			note, due := denial.Event(s.name, &refused, s.host.State().Events, s.platform.Now())
			if !due {
				continue
			}

			limited, cancel := context.WithTimeout(ctx, denialInterval)
			_, _ = s.host.Do(limited, s.node.Name, cluster.Command{Note: &note}) // the next pass tries again
			cancel()
			break
		}
	}
}

// watchDenials makes the server keep and record refusals, from now until ctx is done.
func (s *Server) watchDenials(ctx context.Context) {
	// This counts, because the previous leadership may not have finished yet.
	s.access.recordsDenials.Add(1)
	s.work.Go(func() {
		defer s.access.recordsDenials.Add(-1)
		s.recordDenials(ctx)
	})
}
