// Package bucket stores whole objects by name, in a directory or in S3.
package bucket

import "context"

// Bucket is a set of objects. A name has at most one slash. An object is visible to all callers as
// soon as Put has returned, and never in part. All methods return soon after their context ends.
type Bucket interface {
	// Put stores an object durably. The caller must not modify data afterward.
	Put(ctx context.Context, name string, data []byte) error
	// Get returns n bytes at an offset, or fewer at the end of the object. If n is 0, it returns
	// the whole object. The error for a missing object wraps fs.ErrNotExist.
	Get(ctx context.Context, name string, off, n int64) ([]byte, error)
	// List returns the names in a directory without the directory, sorted. The top is "". It may
	// include the remains of an interrupted Put, whose names have the object's name as a prefix.
	List(ctx context.Context, dir string) ([]string, error)
	// Delete removes an object if it exists.
	Delete(ctx context.Context, name string) error
	// String returns the location, for messages.
	String() string
}
