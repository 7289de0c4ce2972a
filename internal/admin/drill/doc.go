// Package drill tests a failover. It mounts an export of a volume as a client, writes to it
// continuously while the volume moves to another node, and reports how long the client waited and
// whether anything was lost. The drill runs in the holdfast command or in a node. It only speaks
// NFS to the volume; the caller supplies the functions that move the volume.
package drill
