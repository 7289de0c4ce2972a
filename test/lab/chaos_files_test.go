//go:build faults

package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"holdfast/client/api"
)

// filesGone kills a node and restarts it without its replica's files, as if a file system were not
// mounted. Healing puts the files back. If the node has continued without them, it rejects them and
// continues with the newer files.
func filesGone(ctx context.Context, _ *Cluster, node *Node) (func() error, error) {
	dirs, err := filepath.Glob(filepath.Join(node.Data, "volumes", "*"))
	if err != nil || len(dirs) != 1 {
		return nil, fmt.Errorf("directories of volumes: %v, %w", dirs, err)
	}
	files := copyFiles{
		node:  node,
		dir:   dirs[0],
		old:   filepath.Join(node.Data, "old-files"),
		newer: filepath.Join(node.Data, "newer-files"),
	}

	if err := node.Process.Kill(); err != nil {
		return nil, err
	}
	if err := os.Rename(files.dir, files.old); err != nil {
		return nil, err
	}

	heal := func() error { return files.bringBack(ctx) }
	return heal, node.Start()
}

// copyFiles represents the files of a node's replica. dir is their normal location.
type copyFiles struct {
	node            *Node
	dir, old, newer string
}

// bringBack starts the node with its old files.
func (f copyFiles) bringBack(ctx context.Context) error {
	if err := f.swap(f.newer, f.old); err != nil {
		return err
	}
	outdated, err := f.outdated()
	if err != nil {
		return err
	}

	if err := f.node.Start(); err != nil {
		return err
	}
	if !outdated {
		return os.RemoveAll(f.newer)
	}

	if err := f.awaitRefusal(ctx); err != nil {
		return err
	}
	if err := f.swap(f.old, f.newer); err != nil {
		return err
	}
	startErr := f.node.Start()
	return errors.Join(startErr, os.RemoveAll(f.old))
}

// swap stops the node, moves its files to one directory and replaces them with those from another.
func (f copyFiles) swap(to, from string) error {
	if err := f.node.Process.Kill(); err != nil {
		return err
	}
	if err := os.Rename(f.dir, to); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return os.Rename(from, f.dir)
}

// outdated reports whether the node has continued without the files that are now in place.
func (f copyFiles) outdated() (bool, error) {
	var parts map[string]struct{ Incarnation uint64 }
	var meta struct{ Incarnation uint64 }
	targets := map[string]any{
		filepath.Join(f.node.Data, "groups.json"): &parts,
		filepath.Join(f.dir, "replica.json"):      &meta,
	}
	for file, target := range targets {
		text, err := os.ReadFile(file)
		if err != nil {
			return false, fmt.Errorf("%s: %w", file, err)
		}
		if err := json.Unmarshal(text, target); err != nil {
			return false, fmt.Errorf("%s: %w", file, err)
		}
	}

	number := f.dir[strings.LastIndex(f.dir, "-")+1:]
	return meta.Incarnation < parts[number].Incarnation, nil
}

// awaitRefusal waits until the node's status reports that the files are outdated.
func (f copyFiles) awaitRefusal(ctx context.Context) error {
	const want = "its files are older than the promises it has made since"
	for {
		volume, err := f.node.volume(ctx, clusterVolume)
		if err == nil && strings.Contains(strings.Join(volume.FaultTexts(api.FaultDamaged), "\n"), want) {
			return nil
		}

		if paused := f.node.Process.pause(ctx, pollEvery); paused != nil {
			return fmt.Errorf("node %s does not say that its files are old: %w; %v, %v; its log:\n%s",
				f.node.Name, paused, volume.FaultTexts(api.FaultDamaged), err, f.node.Log(40))
		}
	}
}
