package bucket

import (
	"cmp"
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
func Locker(ctx context.Context, in Bucket) (LockFunc, error) {
	b, ok := in.(*s3)
	if !ok {
		return nil, fmt.Errorf("%s cannot lock objects: use a bucket in S3", in)
	}
	limited, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, mode, _, _, err := b.client.GetObjectLockConfig(limited, b.bucket)
	if err != nil && minio.ToErrorResponse(err).Code != "ObjectLockConfigurationNotFoundError" {
		return nil, b.explain("read the object lock settings of", "", err)
	} else if mode == nil {
		return nil, fmt.Errorf("bucket %s has no default retention: turn on its object lock with one, or remove `lock` from the job", b.bucket)
	}
	return func(ctx context.Context, name string, until time.Time) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		err := b.client.PutObjectRetention(ctx, b.bucket, b.prefix+name, minio.PutObjectRetentionOptions{Mode: mode, RetainUntilDate: &until})
		if minio.ToErrorResponse(err).Code == minio.MethodNotAllowed { // it is a delete marker
			err = fs.ErrNotExist
		} else if err != nil {
			if _, has, getErr := b.client.GetObjectRetention(ctx, b.bucket, b.prefix+name, ""); getErr == nil && has != nil && !has.Before(until) {
				return nil
			}
		}
		return b.explain("lock", name, err)
	}, nil
}

// past is a bucket with versioning as it was at some time, plus what had been deleted by then.
// Delete markers are ignored, because no lock protects them, nor the versions that came between.
type past struct {
	*s3
	at       time.Time
	versions map[string]string // IDs by name
}

var errPast = errors.New("a repository's past cannot be changed: omit --as-of")

// AsOf returns a read-only view of a bucket in S3, in which each object has the last content that
// it was given up to a time. It keeps the list of objects in memory.
func AsOf(ctx context.Context, in Bucket, at time.Time) (Bucket, error) {
	b, ok := in.(*s3)
	if !ok {
		return nil, fmt.Errorf("%s keeps no versions: omit --as-of", in)
	}
	p := &past{b, at, map[string]string{}}
	for o := range b.client.ListObjectsIter(ctx, b.bucket, minio.ListObjectsOptions{Prefix: b.prefix, Recursive: true, WithVersions: true}) {
		if o.Err != nil {
			return nil, b.explain("list the versions of", "", o.Err)
		}
		// An object's versions are listed newest first.
		if name := strings.TrimPrefix(o.Key, b.prefix); !o.IsDeleteMarker && !o.LastModified.After(at) {
			p.versions[name] = cmp.Or(p.versions[name], o.VersionID)
		}
	}
	return p, context.Cause(ctx) // the iterator may end silently
}

func (p *past) String() string { return p.url + " as of " + p.at.Format(time.RFC3339) }

func (p *past) Put(context.Context, string, []byte) error { return errPast }

func (p *past) Delete(context.Context, string) error { return errPast }

func (p *past) Get(ctx context.Context, name string, off, n int64) ([]byte, error) {
	version, ok := p.versions[name]
	if !ok {
		return nil, p.explain("read", name, fs.ErrNotExist)
	}
	return p.get(ctx, name, version, off, n)
}

func (p *past) List(_ context.Context, dir string) ([]string, error) {
	names := map[string]bool{}
	for name := range p.versions {
		if rest, ok := strings.CutPrefix(name, dir+"/"); ok || dir == "" {
			rest, _, _ = strings.Cut(rest, "/")
			names[rest] = true
		}
	}
	return slices.Sorted(maps.Keys(names)), nil
}
