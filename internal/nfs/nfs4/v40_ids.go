package nfs4

import (
	"encoding/binary"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
)

// ids40 makes and recognizes the client IDs and stateids of NFSv4.0. Without a session, knowing one
// is all that a request needs to act for a client, so they derive from the volume's secret. That
// also tells an ID whose client has expired from one that this volume never gave out.
type ids40 struct{ keys *schema.Handles }

func (v *compound40) ids() ids40 { return ids40{keys: v.c.tx.Handles()} }

// Purposes for schema.Handles.Digest.
const (
	digestClientID byte = iota
	digestConfirm
	digestRounds // the first of sealRounds pairs
)

// clientID returns the client ID with the given lower half, which is the part that a stateid has.
// The upper half is a keyed hash of it, so that IDs cannot be guessed.
func (k ids40) clientID(low uint32) locks.ClientID {
	high := k.keys.Digest(digestClientID, uint64(low))
	return locks.ClientID(high<<32 | uint64(low))
}

// issued reports whether id has the form of an NFSv4.0 client's ID.
func (k ids40) issued(id locks.ClientID) bool { return id == k.clientID(uint32(id)) }

const (
	// sealRounds is the number of pairs of rounds in the Feistel network that encrypts a stateid.
	sealRounds = 2
	// maxStateCounter exceeds the counter in any stateid of the table.
	maxStateCounter = 1 << 48
)

// seal encrypts the Other field of one of the table's stateids, in place. It is a Feistel network
// over the field's two parts, with a separate digest for each round.
func (k ids40) seal(other []byte) {
	client := binary.BigEndian.Uint32(other)
	counter := binary.BigEndian.Uint64(other[4:])

	for i := range byte(sealRounds) {
		client ^= uint32(k.keys.Digest(digestRounds+2*i, counter))
		counter ^= k.keys.Digest(digestRounds+2*i+1, uint64(client))
	}

	binary.BigEndian.PutUint32(other, client)
	binary.BigEndian.PutUint64(other[4:], counter)
}

// unseal is the inverse of seal, and also returns the stateid's client. ok is false if seal has not
// made the stateid: decrypting it then yields a random counter, which is almost always too large.
func (k ids40) unseal(stateid locks.StateID) (id locks.ClientID, plain locks.StateID, ok bool) {
	client := binary.BigEndian.Uint32(stateid.Other[:])
	counter := binary.BigEndian.Uint64(stateid.Other[4:])

	for i := byte(sealRounds); i > 0; {
		i--
		counter ^= k.keys.Digest(digestRounds+2*i+1, uint64(client))
		client ^= uint32(k.keys.Digest(digestRounds+2*i, counter))
	}

	binary.BigEndian.PutUint32(stateid.Other[:], client)
	binary.BigEndian.PutUint64(stateid.Other[4:], counter)
	return k.clientID(client), stateid, counter < maxStateCounter
}
