// Package portmap tells NFSv3 clients the ports of NFS and MOUNT, as rpcbind does. It implements
// port mapper version 2 and rpcbind versions 3 and 4 (RFC 1833) over UDP and TCP. NFSv4 clients,
// and clients that are configured with the ports (mount options port and mountport), do not need
// it.
//
// A Server listens on port 111 of the addresses that it is given. If another program, normally
// rpcbind, already holds that port, the Server registers the services with that program instead.
//
// The Server only answers queries. It accepts no registrations and does not forward calls (CALLIT).
// Over UDP, where the sender can be forged, a reply is at most twice as long as its request, and
// replies to each network are rate limited. DUMP requires TCP.
package portmap
