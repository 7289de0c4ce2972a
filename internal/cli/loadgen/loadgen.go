// Package loadgen checks an NFS server under load, for the demo. A Workload writes,
// locks, creates and renames until it is stopped, records every acknowledgment, and finally reports
// whether the server kept everything that it acknowledged. Measure times a server instead, for
// `holdfast drill --report`.
package loadgen

import (
	"context"

	"holdfast/internal/wire/nfsclient"
)

// Client is the NFS client that the workload uses. It must speak version 4.1, because the workload
// takes locks.
type Client interface {
	nfsclient.Client
	// OpenLocker is like Open, but returns a file that can be locked.
	OpenLocker(ctx context.Context, dir nfsclient.Handle, name string, o nfsclient.OpenOptions) (Locker, error)
}

// Locker is an open file that supports byte-range locks. *nfsclient.V4File implements it.
type Locker interface {
	nfsclient.File
	// Lock takes a byte-range lock for owner, a name local to this client. It returns
	// nfsstatus.ErrDenied if another owner holds a conflicting lock.
	Lock(ctx context.Context, owner string, typ nfsclient.LockType, off, length uint64) error
	// TestLock returns nil if owner could take the lock and nfsstatus.ErrDenied if not. It changes
	// nothing.
	TestLock(ctx context.Context, owner string, typ nfsclient.LockType, off, length uint64) error
	// Unlock releases a range.
	Unlock(ctx context.Context, owner string, off, length uint64) error
}

// MountFunc creates a client with its own session.
type MountFunc func(ctx context.Context) (Client, error)

type v4Client struct{ *nfsclient.V4 }

// OpenLocker implements Client.
func (c v4Client) OpenLocker(
	ctx context.Context, dir nfsclient.Handle, name string, o nfsclient.OpenOptions,
) (Locker, error) {
	f, err := c.OpenFile(ctx, dir, name, o)
	if err != nil {
		return nil, err
	}
	return f, nil
}

// MountWith returns a MountFunc that mounts with cfg, but always uses version 4.1.
func MountWith(cfg nfsclient.Config) MountFunc {
	return func(ctx context.Context) (Client, error) {
		c, err := nfsclient.MountV4(ctx, cfg)
		if err != nil {
			return nil, err
		}
		return v4Client{c}, nil
	}
}
