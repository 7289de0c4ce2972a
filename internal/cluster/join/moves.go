package join

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"holdfast/internal/network/identity"
	"holdfast/internal/storage/vfs"
)

const movesFile = "moves.json"

// Moves holds the peer addresses that an administrator has given on this machine, until they are
// recorded elsewhere. They pass through a file, because a node that has moved may be unable to
// start without them.
type Moves struct {
	// Own becomes the node's address at its next start, if that is then still OwnBefore.
	Own       string `json:"own,omitzero"`
	OwnBefore string `json:"own_before,omitzero"`
	// Others says where to look for the other nodes, by their numbers.
	Others map[uint64]string `json:"others,omitzero"`
}

// LoadMoves returns the moves in a data directory. A damaged file counts as empty, because
// repeating the command restores it.
func LoadMoves(data string) Moves {
	var moves Moves
	if _, err := loadJSON(filepath.Join(Dir(data), movesFile), &moves); err != nil {
		return Moves{}
	}
	return moves
}

// EditMoves changes the moves in a data directory atomically. edit must not wait.
func EditMoves(data string, edit func(*Moves)) error {
	// A command adds entries while the node removes others.
	dir, err := os.Open(Dir(data))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := unix.Flock(int(dir.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", dir.Name(), err)
	}

	moves := LoadMoves(data)
	if moves.Others == nil {
		moves.Others = map[uint64]string{}
	}
	edit(&moves)

	file := filepath.Join(Dir(data), movesFile)
	if moves.Own != "" || len(moves.Others) > 0 {
		return vfs.WriteJSON(vfs.OS(), file, moves)
	}
	if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return dir.Sync()
}

// AddressOf returns the peer address that a node will have after its next start.
func (m Moves) AddressOf(id *identity.Identity) string {
	if m.Own != "" && m.OwnBefore == id.PeerAddress {
		return m.Own
	}
	return id.PeerAddress
}

// AdoptAddress gives a starting node the address in Moves.Own, if there is one. It returns an error
// if the node must not start, because its original still runs at the old address.
func AdoptAddress(ctx context.Context, data string, id *identity.Identity, log *slog.Logger) error {
	adopted := LoadMoves(data)
	if adopted.Own == "" {
		return nil
	}
	creds, err := id.Credentials()
	if err != nil {
		return err
	}

	// The service manager keeps starting a refused clone. If the clone kept the addresses, it would
	// get through as soon as its original was down for a moment.
	moved := *id
	moved.PeerAddress = adopted.AddressOf(id)
	if err := CheckOriginal(ctx, data, &moved, creds, true /* alone */); err != nil {
		return errors.Join(err, EditMoves(data, func(moves *Moves) { *moves = Moves{} }))
	}

	// A full disk must not keep the node from starting. The next start saves the address.
	id.PeerAddress = moved.PeerAddress
	if err := saveAddress(data, id, adopted); err != nil {
		log.Warn("failed to save this node's new address; using it anyway", "err", err)
	}
	return nil
}

// saveAddress saves a node's identity, and then forgets the move that it has adopted.
func saveAddress(data string, id *identity.Identity, adopted Moves) error {
	if err := id.Save(identity.Dir(data)); err != nil {
		return err
	}

	return EditMoves(data, func(moves *Moves) {
		if moves.Own == adopted.Own {
			moves.Own = ""
			moves.OwnBefore = ""
		}
	})
}
