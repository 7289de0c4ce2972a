// Package security tests certificates, the rotation of keys, rights, and hostile clients. See
// package nodetest.
package security
