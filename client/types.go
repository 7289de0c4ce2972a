package client

import "holdfast/internal/cluster/config"

// The values of the configuration's enumerated settings.
const (
	AddressIP        = config.AddressIP
	AddressAgent     = config.AddressAgent
	AddressListen    = config.AddressListen
	FailbackManual   = config.FailbackManual
	FailbackAuto     = config.FailbackAuto
	StorageExclusive = config.StorageExclusive
	StorageShared    = config.StorageShared
)
