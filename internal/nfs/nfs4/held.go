package nfs4

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// resolveHeld handles a PUTFH that resolve has rejected with status why. A handle can become
// invalid while a client has the file open, when the export or the client's access to it is
// removed. The client must still be able to unlock and close the file, or its state would block
// other clients for as long as it is running. The handle is therefore accepted if the client has
// the file open, but only for releasing that state (see opReleases; Linux requests attributes
// before it closes a file).
func (c *compound) resolveHeld(encoded []byte, why nfsstatus.Status) (filehandle, nfsstatus.Status) {
	// State is released only in apply. For a CLOSE that fails here, bypass.end asks for the log.
	if c.tx.ReadOnly() {
		return filehandle{}, why
	}
	ino, ok := schema.HandleInode(encoded)
	if !ok {
		return filehandle{}, why
	}

	held := c.program.table.Opens.HasOpen(c.client, ino) || c.program.table.Delegations.Delegated(c.client, ino)
	if !held {
		return filehandle{}, why
	}
	return filehandle{isSet: true, handle: schema.Handle{Ino: ino}, accessErr: why}, nfsstatus.OK
}
