package offsite

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

const (
	// worthYielding is the least space for which a backup job gives up its snapshots. Without such
	// a limit, no backup of a full volume could finish while clients change anything.
	worthYielding = 1 << 20

	// The volume's room is checked before clients could use it up at fastestGrowth, in bytes per
	// second, and within these bounds.
	fastestGrowth                = 1 << 30
	minSpacePause, maxSpacePause = 100 * time.Millisecond, 10 * time.Second
	// burstBytes is the room that clients can use up between two checks, however close those are.
	burstBytes = fastestGrowth * uint64(minSpacePause) / uint64(time.Second)
	// spaceCheckShare keeps the checks to a part of the time, since a volume can have many exports.
	spaceCheckShare = 20
)

// spaceSituation is what decides whether the backup jobs keep their snapshots.
type spaceSituation struct {
	applied    uint64 // the volume's applied index
	room       uint64 // the bytes by which clients can make the volume grow
	writesWait bool
	backingUp  bool // a backup job is at work
}

// yieldSpace deletes the snapshots of the backup jobs whenever they hold more space than the
// clients have left, until the leadership ends. No user has asked for those snapshots, and they
// only save the next backup from reading all files. It runs beside the jobs, because a job that
// waits for its repository holds a snapshot for longest.
func (js *Jobs) yieldSpace() {
	var checked spaceSituation
	var mirrorsWokenAt time.Time
	for js.ctx.Err() == nil {
		reconfigured := js.reconciliations.Next()
		began := time.Now()
		now := spaceSituation{applied: js.Volume.Applied(), backingUp: js.backingUp()}
		now.room, now.writesWait = js.Headroom()

		hasJobs := len(js.Spec().Backups) > 0
		if hasJobs && now != checked {
			err := js.yieldSnapshots(now)
			js.warn("failed to delete the snapshots of the backup jobs for their space", err)
			checked = now
		}

		if now.writesWait && time.Since(mirrorsWokenAt) >= maxSpacePause {
			js.wakeMirrors()
			mirrorsWokenAt = time.Now()
		}

		pause := maxSpacePause
		if hasJobs && now.room < fastestGrowth*uint64(maxSpacePause/time.Second) {
			pause = time.Duration(float64(now.room) / fastestGrowth * float64(time.Second))
		}
		wait.AtMost(js.ctx, max(pause, minSpacePause, spaceCheckShare*time.Since(began)), reconfigured)
	}
}

// wakeMirrors lets the mirrors free the space of their snapshots; see mirrorJob.holdsUpWrites.
func (js *Jobs) wakeMirrors() {
	js.mu.Lock()
	defer js.mu.Unlock()

	for _, mirror := range js.mirrors {
		mirror.wakeUp()
	}
}

// backingUp reports whether any backup job is running, or has an attempt to resume.
func (js *Jobs) backingUp() bool {
	js.mu.Lock()
	defer js.mu.Unlock()

	for _, backup := range js.backups {
		var unfinished bool
		backup.withLock(func() { unfinished = backup.unfinished })
		if len(backup.turn) > 0 || unfinished {
			return true
		}
	}
	return false
}

// yieldSnapshots deletes the backup jobs' snapshots if they hold more than the clients' room, or if
// overwrites are waiting, for which any snapshot may be the reason.
func (js *Jobs) yieldSnapshots(now spaceSituation) error {
	all, err := js.Volume.Datasets()
	if err != nil {
		return err
	}

	// On a volume that is almost full, a client that removes a file and writes another is refused
	// before the next check. So a snapshot that no backup is reading counts with all that it could
	// come to hold.
	anticipate := now.room < burstBytes && !now.backingUp

	var held uint64
	var paths []string
	for _, info := range all {
		mayMatter := info.SnapshotBytes > 0 || now.writesWait || anticipate
		if info.Snapshots == 0 || !mayMatter {
			continue
		}
		snapshots, err := js.Volume.Snapshots(info.Path)
		if err != nil {
			continue // the export has just been removed
		}

		bytes, found := heldByBackupJobs(snapshots)
		if found && anticipate {
			bytes += info.Usage.Bytes
		}
		if bytes > 0 || (found && now.writesWait) {
			held += bytes
			paths = append(paths, info.Path)
		}
	}

	needed := now.writesWait || held >= max(now.room, worthYielding)
	if len(paths) == 0 || !needed {
		return nil
	}
	js.yields.Add(1)
	var yielded []string
	for _, path := range paths {
		if err := js.dropSnapshots(js.ctx, path, ownedByBackupJob); err != nil {
			return err
		}
		// A snapshot stays while a restore or a clone reads it.
		left, _ := js.Volume.Snapshots(path)
		if _, stays := heldByBackupJobs(left); !stays {
			yielded = append(yielded, path)
		}
	}
	if len(yielded) == 0 {
		return nil
	}

	js.Warn(fmt.Sprintf("the volume is short of space, so its backup jobs have given up their snapshots of %s. "+
		"The backups are intact, but the next one has to read all files again", summarizePaths(yielded)))
	return nil
}

// explainYield replaces the error of a backup that has lost its snapshot to yieldSnapshots.
// yieldsBefore is the value of js.yields when the backup began.
func (js *Jobs) explainYield(err error, yieldsBefore uint64) error {
	if !errors.Is(err, cause.NotFound) || js.yields.Load() == yieldsBefore {
		return err
	}

	volume := js.Spec().Name
	return schema.Refuse(cause.NoSpace, "volume %s is full, so the backup has given up its snapshot for the "+
		"clients' sake; it will be tried again, and `holdfast status` says how to make room", volume).
		With(cause.Fields{Volume: volume})
}

// summarizePaths names the first of some exports, and counts the others.
func summarizePaths(paths []string) string {
	if len(paths) == 1 {
		return paths[0]
	}
	return fmt.Sprintf("%s and %d more", paths[0], len(paths)-1)
}

// ownedByBackupJob reports whether a backup job has taken a snapshot, and may delete it.
func ownedByBackupJob(snapshot *dataset.Snapshot) bool {
	job, isBackup := strings.CutPrefix(snapshot.Owner, backupOwner)
	return isBackup && job != "" && snapshot.LockedUntil == 0
}

// heldByBackupJobs returns a lower bound on the bytes that deleting the backup jobs' snapshots of
// one export would free, and whether there is any such snapshot. snapshots is in order of age.
func heldByBackupJobs(snapshots []dataset.Snapshot) (bytes uint64, found bool) {
	allOlderGo := true
	for i := range snapshots {
		snapshot := &snapshots[i]
		switch {
		case !ownedByBackupJob(snapshot):
			allOlderGo = false
			continue
		case allOlderGo:
			bytes = snapshot.CumulativeBytes
		default:
			bytes += snapshot.UniqueBytes
		}
		found = true
	}
	return bytes, found
}
