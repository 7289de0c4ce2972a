// Package tier lets a test do more of the same work in the nightly run, and leave out IPv6 on a
// machine without it. Whether a test runs at all is decided by the build tag of its file;
// CONTRIBUTING.md lists the tags.
package tier

// Size returns long in a build with the tag "long", and standard otherwise.
func Size[T any](standard, long T) T {
	if isLong {
		return long
	}
	return standard
}

// Nightly returns the cases in a build with the tag "long", and none otherwise. It is for further
// variants of what a test checks anyway.
func Nightly[T any](cases ...T) []T { return Size(nil, cases) }

// Families returns a test's cases for IPv4 and IPv6, or only the first on a machine without IPv6.
func Families[T any](forIPv4, forIPv6 T) []T {
	if !IPv6 {
		return []T{forIPv4}
	}
	return []T{forIPv4, forIPv6}
}
