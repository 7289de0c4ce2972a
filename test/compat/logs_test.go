package compat

import (
	"bytes"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"slices"
	"testing"

	"github.com/klauspost/compress/zstd"

	"holdfast/internal/cluster"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/internal/volume"
	"holdfast/internal/volume/snapdiff"
)

// recording is a log from its first entry on, with what a release made of it.
type recording struct {
	Cluster bool // the log is that of a cluster, not of a volume
	Entries []entry
	// Copies are the checksums of what the final state sends to others.
	Copies map[string]uint32
}

type entry struct {
	Index uint64
	Data  []byte
	// Reply and State are checksums. State is 0 for most entries.
	Reply, State uint32
}

// stateEvery is the number of entries after which the state is compared.
const stateEvery = 8

// TestLogs replays the logs of earlier releases, which must yield the same replies and states as
// they did, because replicas of both releases apply one log during an upgrade.
func TestLogs(t *testing.T) {
	forEachRelease(t, "logs.gob.zst", recordLogs, func(t *testing.T, file string) {
		packed, err := os.ReadFile(file)
		check(t, err)
		r, err := zstd.NewReader(bytes.NewReader(packed))
		check(t, err)
		defer r.Close()
		var all []recording
		check(t, gob.NewDecoder(r).Decode(&all))

		for i, want := range all {
			got, err := replay(t, want, func() {})
			if err != nil {
				t.Errorf("log %d: %v", i, err)
			} else if diff := firstDifference(got, want); diff != "" {
				t.Errorf("log %d: %s", i, diff)
			}
		}
	})
}

// firstDifference describes where a replay departs from its recording, or returns "".
func firstDifference(got, want recording) string {
	for i, e := range want.Entries {
		switch {
		case got.Entries[i].Reply != e.Reply:
			return fmt.Sprintf("the reply has changed for %s", want.describe(e))
		case got.Entries[i].State != e.State:
			return fmt.Sprintf("the state has changed within the %d entries up to %s", stateEvery, want.describe(e))
		}
	}

	for name, sum := range want.Copies {
		if got.Copies[name] != sum {
			return name + " has changed"
		}
	}
	return ""
}

func (r recording) describe(e entry) string {
	if r.Cluster {
		command, _ := cluster.Unseal(e.Data)
		return fmt.Sprintf("entry %d: %.300s", e.Index, command)
	}

	var decoded volume.Entry
	_ = volume.DecodeEntry(e.Data, &decoded) // it was applied
	return fmt.Sprintf("entry %d of kind %d, program %d version %d procedure %d: %.100x",
		e.Index, decoded.Kind, decoded.Call.Prog, decoded.Call.Vers, decoded.Call.Proc,
		slices.Concat(decoded.Payload, decoded.Call.Args))
}

// machine is a state machine, reduced to the results on which replicas must agree.
type machine interface {
	apply(index uint64, data []byte) (reply []byte, err error)
	state() ([]byte, error)
	copies() (map[string]uint32, error)
}

// replay applies a log, and returns it with this build's results, up to an entry that fails. It
// calls applied after each entry.
func replay(t *testing.T, log recording, applied func()) (got recording, err error) {
	var stateMachine machine = newVolume(t)
	if log.Cluster {
		opened, err := cluster.OpenMachine(simdisk.New(1), "state.json", func(*cluster.State) {})
		check(t, err)
		stateMachine = clusterMachine{Machine: opened}
	}

	got.Cluster = log.Cluster
	for i, logged := range log.Entries {
		reply, err := stateMachine.apply(logged.Index, logged.Data)
		if err != nil {
			return got, err
		}

		var state []byte
		isLast := i == len(log.Entries)-1
		if isLast || (i+1)%stateEvery == 0 {
			state, err = stateMachine.state()
			if err != nil {
				return got, err
			}
		}

		got.Entries = append(got.Entries, entry{
			Index: logged.Index,
			Data:  logged.Data,
			Reply: crc32.ChecksumIEEE(reply),
			State: crc32.ChecksumIEEE(state),
		})
		applied()
	}

	got.Copies, err = stateMachine.copies()
	return got, err
}

type volumeMachine struct {
	*volume.Volume
	t *testing.T
}

func newVolume(t *testing.T) volumeMachine {
	_, programs := volumeserver.NewPrograms(nfs4.Config{}, nil)
	v, err := volume.Open(volume.Config{ID: 1, Name: "v", Store: store.NewMem(), Programs: programs})
	check(t, err)
	return volumeMachine{Volume: v, t: t}
}

func (v volumeMachine) apply(index uint64, data []byte) ([]byte, error) {
	if err := v.AdvanceTo(index - 1); err != nil {
		return nil, err
	}

	reply, err := v.Apply(index, data)
	if len(reply) > 0 && volume.EntryKind(data[0]) != volume.EntryCall {
		reply = reply[:1] // the rest is a message
	}
	return reply, err
}

func (v volumeMachine) state() ([]byte, error) {
	_, sum, err := v.Checksum(v.t.Context())
	return sum[:], err
}

// copies covers the full copy, and the streams from which mirrors and backups are made.
func (v volumeMachine) copies() (map[string]uint32, error) {
	image, err := v.Image(0)
	if err != nil {
		return nil, err
	}

	var stream bytes.Buffer
	_, writeErr := image.WriteTo(&stream)
	sums := map[string]uint32{"the full copy": crc32.ChecksumIEEE(stream.Bytes())}
	datasets, listErr := v.Datasets()
	closeErr := image.Close()
	installErr := newVolume(v.t).Install(&stream)
	err = errors.Join(writeErr, listErr, closeErr, installErr)

	for _, dataset := range datasets {
		streamErr := v.sumStreams(dataset.Path, sums)
		err = errors.Join(err, streamErr)
	}
	return sums, err
}

// sumStreams adds to sums a checksum for each snapshot of a dataset. It covers the stream of the
// changes since the previous snapshot.
func (v volumeMachine) sumStreams(path string, sums map[string]uint32) error {
	snapshots, err := v.Snapshots(path)
	options := snapdiff.SendOptions{Path: path}
	for _, snapshot := range snapshots {
		options.Base = options.Target
		options.Target = snapshot.ID

		name := fmt.Sprintf("the stream of %s@%s", path, snapshot.Name)
		sendErr := v.Send(v.t.Context(), options, func(changes []snapdiff.Change, cursor []byte) error {
			batch := snapdiff.Batch{Cursor: cursor, Changes: changes}
			sums[name] = crc32.Update(sums[name], crc32.IEEETable, batch.Encode())
			return nil
		})
		err = errors.Join(err, sendErr)
	}
	return err
}

// clusterMachine leaves out the texts of refusals and events, on which nothing depends.
type clusterMachine struct{ *cluster.Machine }

func (c clusterMachine) apply(index uint64, data []byte) ([]byte, error) {
	reply, err := c.Apply(index, data)
	var r cluster.Result
	if err == nil && len(reply) > 0 {
		err = json.Unmarshal(reply, &r)
	}
	return fmt.Append(nil, r.Code, r.Number, r.Revision), err
}

func (c clusterMachine) state() ([]byte, error) {
	s := *c.State()
	s.Events = nil
	return json.Marshal(&s)
}

func (clusterMachine) copies() (map[string]uint32, error) { return nil, nil }
