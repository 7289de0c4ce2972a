// Package identity manages node identity: the cluster's certificate authority, the certificates
// that it signs, the files that store them, the tokens with which a node asks to join, and the
// resulting TLS configurations.
//
// A certificate names its owner in a URI: holdfast://CLUSTER/node/NUMBER for a node,
// holdfast://CLUSTER/admin/NAME for an administrator. Host names and addresses are not used. Both
// sides of every connection verify the other's certificate (issuing CA, validity period, expected
// node number and revocation). The exception is a joining node, which has no certificate yet and
// verifies the cluster's CA against the hash in its token.
package identity
