package bucket

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
)

// LockFunc keeps an object's current version from being destroyed before a time. It never shortens
// a lock. The error for a missing object wraps fs.ErrNotExist.
type LockFunc func(ctx context.Context, name string, until time.Time) error

// Locker returns the function that locks the objects of a bucket with S3 Object Lock, in the mode
// of its default retention. That retention is required, because it protects new objects.
// retention is its length.
func Locker(ctx context.Context, location Bucket) (_ LockFunc, retention time.Duration, _ error) {
	remote, ok := location.(*s3)
	if !ok {
		return nil, 0, fmt.Errorf("%s cannot lock objects: use a bucket in S3", location)
	}

	limited, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, mode, validity, unit, err := remote.client.GetObjectLockConfig(limited, remote.bucket)
	if err != nil && minio.ToErrorResponse(err).Code != "ObjectLockConfigurationNotFoundError" {
		return nil, 0, remote.explain("read the object lock settings of", "", err)
	}
	if mode == nil || validity == nil || unit == nil {
		return nil, 0, fmt.Errorf(
			"bucket %s has no default retention: turn on its object lock with one, or remove `lock` from the job",
			remote.bucket)
	}

	retention = time.Duration(*validity) * 24 * time.Hour
	if *unit == minio.Years {
		retention *= 366
	}
	return func(ctx context.Context, name string, until time.Time) error {
		return remote.lock(ctx, name, mode, until)
	}, retention, nil
}

// lock implements LockFunc.
func (b *s3) lock(ctx context.Context, name string, mode *minio.RetentionMode, until time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	options := minio.PutObjectRetentionOptions{Mode: mode, RetainUntilDate: &until}
	err := b.client.PutObjectRetention(ctx, b.bucket, b.prefix+name, options)
	if err == nil {
		return nil
	}
	if minio.ToErrorResponse(err).Code == minio.MethodNotAllowed {
		// The current version is a delete marker.
		return b.explain("lock", name, fs.ErrNotExist)
	}

	// The server refuses to shorten a lock, but a longer one serves just as well.
	_, lockedUntil, getErr := b.client.GetObjectRetention(ctx, b.bucket, b.prefix+name, "" /* versionID */)
	lockedLongEnough := getErr == nil && lockedUntil != nil && !lockedUntil.Before(until)
	if lockedLongEnough {
		return nil
	}
	return b.explain("lock", name, err)
}

// past is a bucket with versioning as it was at some time, plus what had been deleted by then.
// Delete markers are ignored, because no lock protects them or the versions that came between.
type past struct {
	*s3
	asOf     time.Time
	versions map[string]string // IDs by name
}

var errPast = errors.New("a repository's past cannot be changed: omit --as-of")

// AsOf returns a read-only view of a bucket in S3, in which each object has the last content that
// it was given up to a time. It keeps the list of objects in memory.
func AsOf(ctx context.Context, location Bucket, when time.Time) (Bucket, error) {
	remote, ok := location.(*s3)
	if !ok {
		return nil, fmt.Errorf("%s keeps no versions: omit --as-of", location)
	}

	view := &past{s3: remote, asOf: when, versions: map[string]string{}}
	options := minio.ListObjectsOptions{Prefix: remote.prefix, Recursive: true, WithVersions: true}
	for object := range remote.client.ListObjectsIter(ctx, remote.bucket, options) {
		if object.Err != nil {
			return nil, remote.explain("list the versions of", "", object.Err)
		}
		if object.IsDeleteMarker || object.LastModified.After(when) {
			continue
		}

		// An object's versions are listed newest first.
		name := strings.TrimPrefix(object.Key, remote.prefix)
		if view.versions[name] == "" {
			view.versions[name] = object.VersionID
		}
	}
	return view, context.Cause(ctx) // the iterator may end silently
}

func (p *past) String() string { return p.url + " as of " + p.asOf.Format(time.RFC3339) }

func (p *past) Put(context.Context, string, []byte) error { return errPast }

func (p *past) Delete(context.Context, string) error { return errPast }

func (p *past) Get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	version, ok := p.versions[name]
	if !ok {
		return nil, p.explain("read", name, fs.ErrNotExist)
	}
	return p.get(ctx, name, version, off, length)
}

func (p *past) List(_ context.Context, dir string) ([]string, error) {
	names := map[string]bool{}
	for name := range p.versions {
		rest, inDir := strings.CutPrefix(name, dir+"/")
		if inDir || dir == "" {
			child, _, _ := strings.Cut(rest, "/")
			names[child] = true
		}
	}
	return slices.Sorted(maps.Keys(names)), nil
}
