// Package tier lets a test do more of the same work in the nightly run. Whether a test runs at all
// is decided by the build tag of its file; CONTRIBUTING.md lists the tags.
package tier

// Size returns long in a build with the tag "long", and standard otherwise.
func Size[T any](standard, long T) T {
	if isLong {
		return long
	}
	return standard
}
