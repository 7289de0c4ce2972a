package capacity

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strconv"
	"time"

	"github.com/dustin/go-humanize"
)

// A node cannot start on a full disk, because it must record everything it receives from the
// cluster, including the instruction to delete a replica. It therefore reserves some space and
// inodes as ballast. It releases all of it when it starts on a full disk. When the host refuses a
// required write it releases one part, because the program that has filled the disk may take
// whatever is left over. For the same reason, each replica has a part that is released only to
// open it.

const (
	// ballastDir has a directory for each part, which holds files because host file systems can run
	// out of inodes too. The parts have ballastFiles in all.
	ballastDir   = "ballast"
	ballastParts = 8
	ballastFiles = 256
	// minBallast and maxBallast bound the bytes of all parts together.
	minBallast = 16 << 20
	maxBallast = 128 << 20
	// startPart is another part, which is reserved for the next start. Without it, nothing could be
	// deleted when all disks are full.
	startPart = ballastDir + "/start"
	// openPartBytes and openPartFiles are the size of a part that lets one replica open.
	openPartBytes = minToOpen + 1<<20
	openPartFiles = 16
	// maxOpenParts bounds the number of those parts.
	maxOpenParts = maxBallast / openPartBytes
	// probeFile is written to test whether there is enough space to start.
	probeFile = "ballast.tried"
	// ballastShare says how much must be free for a first ballast, in multiples of the smallest.
	ballastShare = 8
	// startSpace is the free space in bytes that a node needs to start without releasing the
	// ballast.
	startSpace = 8 << 20
	// startFiles is the corresponding number of free inodes.
	startFiles = 128
	// fullBallastInodes is the smallest number of inodes for which a file system gets the full
	// ballastFiles and startFiles.
	fullBallastInodes = 4096
)

// ballastSize returns the bytes of the ballast on a disk of the given size. It is for the writes
// that are in flight when another program fills the disk, and for the checkpoints afterward.
func ballastSize(total uint64) uint64 { return min(max(total/64, minBallast), maxBallast) }

// scaled reduces a number of ballast files in proportion on a file system with few inodes, which
// would otherwise never have room for a ballast.
func (i Inodes) scaled(files uint64) uint64 {
	if i.Total == 0 || i.Total >= fullBallastInodes {
		return files
	}
	return files * i.Total / fullBallastInodes
}

// PrepareStart reports whether the disk is too full for a node to start and, if so, releases all
// ballast.
func (d *Disk) PrepareStart() (full bool, err error) {
	free, total, err := d.Space()
	if err != nil {
		return false, err
	}
	inodes, err := d.Inodes()
	if err != nil {
		return false, err
	}

	if free >= startSpace && inodes.Enough(inodes.scaled(startFiles)) {
		// A quota may allow less than the disk statistics show, so try to allocate the space.
		reserveErr := d.allocateFile(probeFile, startSpace)
		removeErr := d.remove(probeFile)
		if err := errors.Join(reserveErr, removeErr); !IsFull(err) {
			return false, err
		}
	}

	d.Log.Warn(
		"the disk is full: free space or enlarge it. The node is starting with the space it reserved for this case",
		"data", d.Data, "free", humanize.IBytes(free), "disk", humanize.IBytes(total), "free_inodes", inodes.Free)
	ballastErr := d.dropAllBallast()
	startErr := d.DropStartBallast()
	d.awaitStartSpace()
	return true, errors.Join(ballastErr, startErr)
}

// dropAllBallast releases all parts but startPart.
func (d *Disk) dropAllBallast() error {
	for {
		had, err := d.DropBallast()
		if err != nil || !had {
			return err
		}
	}
}

// DropStartBallast releases the space reserved for the next start. Use it only before an operation
// that frees more space than that.
func (d *Disk) DropStartBallast() error {
	if err := d.remove(startPart); err != nil {
		return fmt.Errorf("free space: %w", err)
	}
	return nil
}

func partName(i int) string { return path.Join(ballastDir, strconv.Itoa(i)) }

func openPartName(i int) string { return path.Join(ballastDir, "open-"+strconv.Itoa(i)) }

// openParts returns the number of parts that are left for opening replicas.
func (d *Disk) openParts() (count int) {
	for count < maxOpenParts && d.has(openPartName(count)) {
		count++
	}
	return count
}

// dropOpenPart releases the space for opening one replica, and reports whether there was any.
func (d *Disk) dropOpenPart() (had bool, err error) {
	d.ballastMu.Lock()
	defer d.ballastMu.Unlock()

	count := d.openParts()
	if count == 0 {
		return false, nil
	}

	d.openingAt.Store(new(time.Now()))
	removeErr := d.remove(openPartName(count - 1))
	syncErr := d.files().SyncDir(path.Join(d.Data, ballastDir))
	if err := errors.Join(removeErr, syncErr); err != nil {
		return true, fmt.Errorf("free space: %w", err)
	}
	return true, nil
}

// ensureOpenParts creates a part for each replica on the disk, as far as it has room to spare.
func (d *Disk) ensureOpenParts() error {
	d.mu.Lock()
	replicas := len(d.tenants)
	d.mu.Unlock()

	for i := d.openParts(); i < replicas; i++ {
		usage, err := d.Usage()
		if err != nil {
			return err
		}
		withinShare := uint64(i+1)*openPartBytes <= ballastSize(usage.Total)
		if !withinShare || usage.Below(d.MinFree()+openPartBytes) {
			return nil
		}

		if err := d.ensurePart(openPartName(i), openPartBytes, usage.Inodes.scaled(openPartFiles)); err != nil {
			return fmt.Errorf("reserve space for a full disk: %w", err)
		}
	}
	return nil
}

func (d *Disk) has(name string) bool {
	_, err := d.files().Stat(path.Join(d.Data, name))
	return err == nil
}

// DropBallast releases a part of the ballast, and reports whether there was any. Volumes then
// cannot grow until there is enough space to recreate it.
func (d *Disk) DropBallast() (had bool, err error) {
	d.ballastMu.Lock()
	defer d.ballastMu.Unlock()

	for i := ballastParts - 1; i >= 0; i-- {
		if !d.has(partName(i)) {
			continue
		}

		d.ballastUsed.Store(true)
		d.ballastParts.Store(uint64(i)) // parts 0 to i-1 remain

		// A journaling file system reuses the space only once the removal is durable.
		removeErr := d.remove(partName(i))
		syncErr := d.files().SyncDir(path.Join(d.Data, ballastDir))
		if err := errors.Join(removeErr, syncErr); err != nil {
			return true, fmt.Errorf("free space: %w", err)
		}
		return true, nil
	}
	return false, nil
}

// EnsureBallast creates any missing ballast, if there is enough space.
func (d *Disk) EnsureBallast() error {
	d.ballastMu.Lock()
	defer d.ballastMu.Unlock()

	parts := 0
	for parts < ballastParts && d.has(partName(parts)) {
		parts++
	}
	d.ballastParts.Store(uint64(parts))

	// share is how much must be free, in multiples of the smallest ballast. Ballast is recreated
	// sooner than it is first created, because volumes cannot grow without it.
	share := uint64(ballastShare)
	recreating := d.ballastUsed.Load() || parts > 0
	if recreating {
		share = 2
	}

	usage, err := d.Usage()
	if err != nil {
		return err
	}
	partBytes := ballastSize(usage.Total) / ballastParts
	missingBytes := uint64(ballastParts-parts) * partBytes
	headroom := (share - 1) * minBallast // missingBytes stands for one of the multiples
	files := usage.Inodes.scaled(ballastFiles)
	fits := usage.Free >= missingBytes+headroom && usage.Inodes.Enough(share*files)
	if !fits {
		return nil
	}

	if err := d.ensurePart(startPart, startSpace, usage.Inodes.scaled(startFiles)); err != nil {
		return fmt.Errorf("reserve space for a full disk: %w", err)
	}
	for i := parts; i < ballastParts; i++ {
		if err := d.ensurePart(partName(i), partBytes, files/ballastParts); err != nil {
			return fmt.Errorf("reserve space for a full disk: %w", err)
		}
	}

	d.ballastParts.Store(ballastParts)
	d.ballastUsed.Store(false)
	return d.ensureOpenParts()
}

// ensurePart creates the named part of the ballast, unless it exists. The part occupies the given
// number of bytes and about the given number of inodes.
func (d *Disk) ensurePart(name string, bytes, inodes uint64) error {
	if d.has(name) {
		return nil
	}

	if err := d.createPart(name, bytes, inodes); err != nil {
		// An incomplete part would be taken for a whole one.
		removeErr := d.remove(name)
		return errors.Join(err, removeErr)
	}
	return nil
}

// createPart creates a directory with one large file and many empty ones.
func (d *Disk) createPart(name string, bytes, inodes uint64) error {
	dir := path.Join(d.Data, name)
	if err := d.files().MkdirAll(dir); err != nil {
		return err
	}
	if err := d.allocateFile(path.Join(name, "space"), int64(bytes)); err != nil {
		return err
	}

	// The directory and the large file have taken two of the inodes.
	for i := uint64(2); i < inodes; i++ {
		file, err := d.files().Create(path.Join(dir, strconv.FormatUint(i, 10)))
		if err != nil {
			return err
		}
		if err := file.Close(); err != nil {
			return err
		}
	}

	// A start after a power loss needs the ballast too.
	partErr := d.files().SyncDir(dir)
	parentErr := d.files().SyncDir(path.Dir(dir))
	dataErr := d.files().SyncDir(d.Data)
	return errors.Join(partErr, parentErr, dataErr)
}

// allocateFile creates a file in the data directory, and allocates the given bytes of disk space to
// it.
func (d *Disk) allocateFile(name string, bytes int64) error {
	file, err := d.files().Create(path.Join(d.Data, name))
	if err != nil {
		return err
	}

	err = occupy(file, bytes)
	if err == nil {
		err = file.Sync()
	}
	closeErr := file.Close()
	return errors.Join(err, closeErr)
}

// remove removes a file or a directory of files, if it exists.
func (d *Disk) remove(name string) error {
	name = path.Join(d.Data, name)
	info, err := d.files().Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	if err == nil && info.Dir {
		var inside []string
		inside, err = d.files().List(name)
		for _, file := range inside {
			removeErr := d.files().Remove(path.Join(name, file))
			err = errors.Join(err, removeErr)
		}
	}

	removeErr := d.files().Remove(name)
	return errors.Join(err, removeErr)
}
