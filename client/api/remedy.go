package api

// Step is one thing that an alert's remedy asks for, in a form that programs can use.
type Step struct {
	// Action says what to do. Later releases may add actions.
	Action Action `json:"action"`
	// Nodes are the nodes that the action concerns. For a command, they are the nodes on which it
	// must run, and are omitted if any data node will do.
	Nodes []string `json:"nodes,omitempty"`
	// Command has the words of the command line for the action "run", starting with the program.
	// They are not quoted for a shell.
	Command []string `json:"command,omitempty"`
	// Placeholders lists the words in Command, such as SIZE, that the administrator must replace.
	Placeholders []string `json:"placeholders,omitempty"`
	// If is a condition that only the administrator can judge. A step without one is safe to take.
	If Condition `json:"if,omitempty"`
}

// Action is the kind of a Step.
type Action string

// The values of Action.
const (
	// ActionRun runs Step.Command.
	ActionRun Action = "run"
	// ActionStart starts the nodes' machines and services, or those of all nodes if none is named.
	ActionStart Action = "start"
	// ActionStop stops the nodes' services.
	ActionStop Action = "stop"
	// ActionCheckNetwork repairs the links between the nodes, or all links of a single node.
	ActionCheckNetwork Action = "check-network"
	// ActionCheckDisk repairs or mounts the nodes' disks.
	ActionCheckDisk Action = "check-disk"
	// ActionCheckLoad gives the nodes CPU and memory, and restarts them if they hang.
	ActionCheckLoad Action = "check-load"
	// ActionFreeSpace frees space on the nodes' disks, or enlarges them.
	ActionFreeSpace Action = "free-space"
	// ActionDeleteKept deletes the old copies that the nodes have set aside.
	ActionDeleteKept Action = "delete-kept"
	// ActionSetClock corrects the nodes' clocks.
	ActionSetClock Action = "set-clock"
	// ActionWait means that the condition should end by itself.
	ActionWait Action = "wait"
	// ActionQuery asks another node for the status: one of Step.Nodes, if any are listed.
	ActionQuery Action = "query"
	// ActionOther is described only by the alert's text, as when a reported cause must be fixed.
	ActionOther Action = "other"
)

// Condition restricts a Step.
type Condition string

// The values of Condition.
const (
	// IfLost means that the alert's nodes or their disks are permanently lost.
	IfLost Condition = "lost"
	// IfPoweredOff means that the silent machine is certain to be off.
	IfPoweredOff Condition = "powered-off"
	// IfTrusted means that the node's disks have not been in the wrong hands.
	IfTrusted Condition = "trusted"
	// IfFinished means that the administrator's own work is over.
	IfFinished Condition = "finished"
	// IfRemoved means that another node's status does not list the queried node.
	IfRemoved Condition = "removed"
	// IfPersists means that the steps before this one have not helped.
	IfPersists Condition = "persists"
	// IfWanted marks an alternative that changes the settings or gives something up.
	IfWanted Condition = "wanted"
)
