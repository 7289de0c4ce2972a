// Package join creates clusters and adds machines to them. It implements the steps that `holdfast
// init` and `holdfast join` take before a node runs, and the handler with which a running node
// serves join requests. It also recognizes a data directory that was cloned with its machine.
//
// The token contains a hash of the cluster's certificate authority, which lets a joining machine
// authenticate the cluster. The machine generates its own key, presents the token's secret over a
// connection that is verified against that hash, and receives a node number and a certificate. It
// is a member from then on, and starts to participate when the node is started.
package join
