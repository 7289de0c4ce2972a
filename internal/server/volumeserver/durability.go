package volumeserver

import (
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/core"
	"holdfast/internal/volume"
)

// setDurability puts the configured durability into effect.
func (s *Server) setDurability(spec *config.VolumeSpec) {
	s.replica.SetBuffering(spec.Durability == config.DurabilityMemory)
}

// describeDurability adds the durability that Raft is using to the status. It can lag behind the
// configured durability.
func (s *Server) describeDurability(status *api.VolumeStatus, raft *core.Status) {
	status.Buffering = raft.Buffering
	status.Losses = s.volume.Completeness().Losses
	if raft.Buffering {
		status.Durability = config.DurabilityMemory
	}
}

// lossEntry returns the log entry by which a leader records that acknowledged entries may have been
// lost.
func lossEntry() []byte {
	e := volume.Entry{Kind: volume.EntryLoss, Time: time.Now().UnixNano()}
	return e.Encode()
}

// drainingLog is a log that, after each sync, has the store write the changes that it was holding
// back until their log entries were durable.
type drainingLog struct {
	learnerLog
	writer *dataWriter
}

// Sync implements durable.Log.
func (l drainingLog) Sync() error {
	use := l.intake.beginUse(l.disk)
	defer use.End()

	if err := l.Log.Sync(); err != nil {
		return err
	}
	return l.writer.logSynced()
}
