// Package life runs whole clusters through random histories, with real nodes in virtual time.
//
// A seed becomes a story: a layout of nodes and a list of steps. In a step, an administrator types
// commands, clients use the volumes, or something breaks. Two steps may run at once. A model
// records what has been acknowledged, and these rules are checked against it:
//
//   - data: no acknowledged file, lock or handle is lost, and no overwrite fails.
//   - access: once a command has returned without a warning, clients and users can do exactly what
//     it allows.
//   - retention: no snapshot or backup disappears that the settings keep, and each has what was
//     there.
//   - truth: a command does not deny what exists, and a node stops only when it is told to.
//   - status: if the status says OK, clients are served by the current settings, and any one node
//     may be lost.
//   - advice: otherwise, doing what the alerts say and nothing else makes the status OK.
//   - wait: after a single pause or cut on a calm cluster, a failover takes under a second.
//
// A failure prints the story as commands, without the steps that do not matter. CONTRIBUTING.md
// says how to run new seeds, and how to add an action.
package life
