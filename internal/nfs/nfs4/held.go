package nfs4

import (
	"holdfast/internal/volume"
)

// held is for a PUTFH that resolve has refused with why. Handles end while clients have files open:
// with their export, or with the client's rights to it. A client has to be able to unlock and close
// such a file all the same, or what it holds would be in the way of others for as long as it lives.
// So the handle is taken if the client has that file open, and then serves for nothing else
// (opReleases; Linux asks for attributes before it closes).
func (c *compound) resolveHeld(b []byte, why status) (filehandle, status) {
	if c.tx.ReadOnly() {
		return filehandle{}, why
	}
	ino, ok := volume.HandleInode(b)
	if !ok || !c.p.table.Opens.HasOpen(c.client, ino) && !c.p.table.Delegations.Delegated(c.client, ino) {
		return filehandle{}, why
	}
	return filehandle{set: true, h: volume.Handle{Ino: ino}, invalid: why}, statusOK
}
