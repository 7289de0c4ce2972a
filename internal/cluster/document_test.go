package cluster

import (
	"errors"
	"fmt"
	"hash/crc32"
	"testing"

	"holdfast/internal/base/clusterversion"
)

// TestOldFormatIsRefused checks both places in which a node can meet an old cluster version: the
// stored state, and the first entry of a log that has no checkpoint yet.
func TestOldFormatIsRefused(t *testing.T) {
	const old = clusterversion.Oldest - 1
	state := fmt.Appendf(nil, `{"version":%d}`, old)
	stored := fmt.Appendf(nil, `{"format":%d,"crc32c":%d,"state":%s}`,
		documentFormat, crc32.Checksum(state, castagnoli), state)
	if _, _, err := decodeDocument(stored); !errors.Is(err, ErrTooOld) {
		t.Errorf("the stored state: got %v, want ErrTooOld", err)
	}

	first := &Command{Init: &Init{ID: "c", Node: Node{Number: 1, MaxVersion: old}}}
	if _, _, err := new(State).apply(first); !errors.Is(err, ErrTooOld) {
		t.Errorf("the first entry: got %v, want ErrTooOld", err)
	}
}

// TestNewFormatIsRefused checks that a node neither guesses at what a newer release has written,
// nor takes it for damage.
func TestNewFormatIsRefused(t *testing.T) {
	state := fmt.Appendf(nil, `{"version":%d,"nodes":"another type"}`, clusterversion.Newest+1)
	stored := fmt.Appendf(nil, `{"format":%d,"crc32c":%d,"state":%s}`,
		documentFormat, crc32.Checksum(state, castagnoli), state)
	if _, _, err := decodeDocument(stored); err == nil || errors.Is(err, errDamaged) {
		t.Errorf("the stored state: got %v, want an error other than errDamaged", err)
	}

	entry := []byte(`{"add_volume": {"spec": {"name": "v", "tiering": true}}}`)
	if _, err := DecodeCommand(entry); !errors.Is(err, errUnknownCommand) {
		t.Errorf("a command with an unknown setting: got %v, want errUnknownCommand", err)
	}
}
