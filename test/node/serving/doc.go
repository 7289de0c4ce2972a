// Package serving tests what NFS clients get: addresses, ports, exports and datasets. See package
// nodetest.
package serving
