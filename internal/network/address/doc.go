// Package address moves an IP address to the leader node.
//
// A Manager adds the address with a valid lifetime of a few seconds and renews it for as long as
// its owner may hold it, so the kernel itself removes the address if the daemon hangs or dies. If
// anything else removes the address, such as a pause of the process or an administrator
// reconfiguring the network, the Manager restores it as soon as possible, prompted by netlink
// events. The outage that users see depends on the order of the steps in a takeover, because a
// Linux client reconnects immediately after a reset, only after seconds if it was refused, and
// after a minute or more if the connection is silent. The order is:
//
//  1. The listener starts (ReuseAddr lets it bind before the address exists).
//  2. Acquire adds the address and announces it with gratuitous ARP or unsolicited neighbor
//     advertisements, so that neighbors send their traffic here. Until then, packets are dropped,
//     never refused.
//  3. The previous holder's clients are tickled, so that they notice that their connections are
//     gone. The previous holder tickles the clients that only it knew about (Host.TickleOrphan).
//
// If another address or a route already leads to the network, the address is placed on a carrier, a
// device that disappears with the process (openCarrier). Otherwise it is placed on the
// client-facing interface, together with a route to the clients. For IPv6, a carrier needs two more
// things: a sentry answers neighbor solicitations in place of the kernel, and a guard stops the
// kernel from sending resets for a killed process's connections from an address that it no longer
// has.
//
// # Shared state
//
// A process has a single Host, so that a neighbor query or a network change costs the same for one
// volume as for a hundred. The Host has one interface list, which events keep current, one carrier
// for each lifetime in use, and one sentry per interface. The kernel passes a sentry only the
// frames that concern its addresses.
//
// # Address conflicts
//
// Before taking the address, the Manager probes for it once (RFC 5227 section 2.1, RFC 4862 section
// 5.4) and waits 20 ms for replies; a nearby kernel replies within 0.1 ms. Acquire refuses an
// address that a foreign host (a machine outside the cluster) is using. It must not refuse an
// address that a cluster node has, because the kernel under a hung daemon keeps answering for the
// address until its lifetime expires. The Manager therefore also probes the nodes' own addresses,
// on the same device and at the same time. A MAC address with which a node has ever replied is not
// foreign. If a node answers for the address, Acquire continues immediately.
//
// After a crash there is no reply, and it takes the full 20 ms to establish that. This delay need
// not add to the failover time: Probe sends the query when a node starts to campaign, so the
// replies have arrived by the time the node is leader. Acquire waits at most for the remainder of
// the 20 ms.
//
// While it holds the address, the Manager probes once a second, because a machine that is simply
// assigned an address reveals it only when asked. If another machine replies or otherwise claims
// the address, the Manager defends the address by announcing it again, so that misdirected clients
// return immediately, and Describe reports the conflict. A held address is never released to a
// foreign host.
package address
