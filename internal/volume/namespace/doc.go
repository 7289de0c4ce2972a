// Package namespace has the POSIX operations on names, attributes and permissions. It uses package
// filedata to truncate and free files.
package namespace
