// Package diskstore implements store.Store on disk, with metadata in Pebble and objects in sparse
// host files.
package diskstore

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"holdfast/internal/storage/store"
	hostfs "holdfast/internal/storage/vfs"
)

// DefaultDirtyBytes is the default of Options.DirtyBytes.
const DefaultDirtyBytes = 256 << 20

// Options tune a Disk; a zero field takes its default.
type Options struct {
	Cache         *Cache // metadata cache, which stores can share; if nil, the store has a private cache
	CacheBytes    int64  // size of the private cache; default 32 MiB
	DirtyBytes    int    // file data in the page cache at which AwaitWriteback waits; default DefaultDirtyBytes
	MemTableBytes uint64 // default 16 MiB; a store that is written to has two, besides the cache
	OpenFiles     int    // object files kept open, and tables of metadata besides; default 512
	// MetadataDir, if not empty, replaces meta/. It is on a faster disk, together with the files
	// that ShareObject is given.
	MetadataDir string
	// OnDamage, if not nil, is called once if a compaction finds unreadable metadata. It must not
	// block or use the store. The store then stops compacting, and accepts changes until the
	// backlog grows too large.
	OnDamage func(error)
	// OnFull is called, possibly concurrently, when the host has no space for data that must be
	// stored. It should free space or wait for space and then return nil, which makes the store
	// retry. If it returns an error, the store call fails with that error. If OnFull is nil, the
	// store call fails with the host's error.
	OnFull func(error) error
	// KeptFree returns the free bytes that AllocateObject must leave; default 32 MiB. With less,
	// compactions take precedence over flushes.
	KeptFree func() uint64
	// OnMetadataFull and MetadataKeptFree take the place of those two for the metadata, which may
	// be on another file system than the objects. They default to OnFull and KeptFree.
	OnMetadataFull   func(error) error
	MetadataKeptFree func() uint64
	// ExpectsReads is called before each large write, and reports whether clients may read the data
	// soon. If it is nil, they may.
	ExpectsReads func() bool
	// BeforeFlush, if not nil, is called before metadata is written to disk, after the batches
	// concerned were committed. An error stops the store.
	BeforeFlush func() error
	// abandoned is true while metadata writes have stopped waiting for space because OnFull
	// returned an error.
	abandoned *atomic.Bool
}

func (o Options) withDefaults() Options {
	o.CacheBytes = cmp.Or(o.CacheBytes, 32<<20)
	o.MemTableBytes = cmp.Or(o.MemTableBytes, 16<<20)
	o.DirtyBytes = cmp.Or(o.DirtyBytes, DefaultDirtyBytes)
	o.OpenFiles = cmp.Or(o.OpenFiles, 512)
	if o.ExpectsReads == nil {
		o.ExpectsReads = func() bool { return true }
	}
	if o.KeptFree == nil {
		o.KeptFree = func() uint64 { return 32 << 20 }
	}
	o.abandoned = new(atomic.Bool)
	return o
}

// forMetadata returns the options for writes to the file system of the metadata.
func (o Options) forMetadata() Options {
	if o.OnMetadataFull != nil {
		o.OnFull = o.OnMetadataFull
	}
	if o.MetadataKeptFree != nil {
		o.KeptFree = o.MetadataKeptFree
	}
	return o
}

// Disk is a Store in a directory: meta/ belongs to Pebble, objects/ holds one sparse file per
// object, and trash/ holds files being deleted, and any change map.
type Disk struct {
	*metadata
	*objects
	dir       string
	opt       Options
	duplicate atomic.Pointer[Duplicate] // see RepeatOn
	tracker   tracker
}

var _ store.Store = (*Disk)(nil)

// Open opens the store in dir, creating it if need be. Only one process can have it open.
func Open(dir string, opt Options) (*Disk, error) {
	opt = opt.withDefaults()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("store: %w", err)
	}
	metadataDir := cmp.Or(opt.MetadataDir, filepath.Join(dir, "meta"))
	metaOpt := opt.forMetadata()
	if opt.OnFull != nil {
		// Pebble needs space to write its manifest.
		if err := metaOpt.retryIfFull(func() error { return probeSpace(filepath.Dir(metadataDir)) }); err != nil {
			return nil, fmt.Errorf("store: %w", err)
		}
	}

	meta, err := openMetadata(awaitFS{vfs.Default}, metadataDir, metaOpt)
	if err != nil {
		return nil, err
	}

	var objs *objects
	err = opt.retryIfFull(func() (err error) {
		objs, err = openObjects(dir, changesFile, opt)
		return err
	})
	if err != nil {
		return nil, errors.Join(err, meta.close())
	}
	objs.expectsReads = opt.ExpectsReads
	disk := &Disk{metadata: meta, objects: objs, dir: dir, opt: opt}

	err = syncDir(dir)
	if err == nil && opt.MetadataDir != "" {
		err = syncDir(filepath.Dir(metadataDir))
	}
	if err == nil {
		err = disk.tracker.open(dir)
	}
	if err != nil {
		return nil, errors.Join(err, disk.Close())
	}
	return disk, nil
}

// Space implements Store.
func (d *Disk) Space() (free, total uint64, err error) { return space(d.dir) }

func space(dir string) (free, total uint64, err error) {
	host, err := hostfs.SpaceOf(dir)
	return host.Free, host.Total, err
}

// Close flushes the metadata and closes the store. All snapshots must be closed first. It does not
// sync the objects; a preceding checkpoint must do that.
func (d *Disk) Close() error {
	return errors.Join(d.metadata.close(), d.objects.close(), d.tracker.close())
}
