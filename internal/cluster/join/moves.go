package join

import (
	"errors"
	"fmt"
	"io/fs"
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

// AdoptAddress gives a starting node the address in Moves.Own, if there is one. id has it even
// after an error, and the next start then saves it.
func AdoptAddress(data string, id *identity.Identity) error {
	adopted := LoadMoves(data)
	if adopted.Own == "" {
		return nil
	}

	if id.PeerAddress == adopted.OwnBefore {
		id.PeerAddress = adopted.Own
		if err := id.Save(identity.Dir(data)); err != nil {
			return err
		}
	}

	return EditMoves(data, func(moves *Moves) {
		if moves.Own == adopted.Own {
			moves.Own = ""
			moves.OwnBefore = ""
		}
	})
}
