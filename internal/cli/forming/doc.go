// Package forming implements `holdfast node form`, which every machine of a new or growing cluster
// runs with the same list of machines and the same secret.
//
// A machine that is not a node is blank. While it runs the command, it listens on its peer address
// and answers other runs of the command. Both sides prove over TLS that they know the secret.
//
// A data node that runs the command invites each listed machine that the cluster lacks: it creates
// an ordinary join token and hands it over. The cluster therefore never learns the secret, and the
// secret admits no machine unless an administrator's command is running on a data node.
//
// Only one machine, the founder, may create the cluster, and only if it knows that no listed
// machine is a node. Silence proves nothing, so it needs an answer from every one. The answers
// arrive at different times, so it asks twice: if the same runs answer both times, there was a
// moment between the two rounds at which all machines were blank. A machine does not answer while
// it is joining. No state is needed for this, so a crash at any point leaves a machine either blank
// or a node.
package forming
