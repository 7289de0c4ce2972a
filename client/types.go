package client

import (
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// The API's messages. docs/reference/api.md and the OpenAPI description document their fields.
type (
	AddressStatus       = api.AddressStatus
	Alert               = api.Alert
	Answer              = api.Answer
	ApplyRequest        = api.ApplyRequest
	SaveOptions         = api.SaveOptions
	Certificate         = api.Certificate
	CertificateRequest  = api.CertificateRequest
	CertificateResult   = api.CertificateResult
	CertificateSummary  = api.CertificateSummary
	KerberosKey         = api.KerberosKey
	Keys                = api.Keys
	KeysRequest         = api.KeysRequest
	Change              = api.Change
	CheckResult         = api.CheckResult
	ClientStatus        = api.ClientStatus
	Quorum              = api.Quorum
	Config              = api.Config
	Delivery            = api.Delivery
	Diagnostic          = api.Diagnostic
	DiagnosticRequest   = api.DiagnosticRequest
	DrillOutage         = api.DrillOutage
	DrillRequest        = api.DrillRequest
	DrillResult         = api.DrillResult
	Fate                = api.Fate
	Link                = api.Link
	LinkRequest         = api.LinkRequest
	Outcome             = api.Outcome
	Tolerance           = api.Tolerance
	User                = api.User
	UserRequest         = api.UserRequest
	UserResult          = api.UserResult
	WhatIf              = api.WhatIf
	DiskStatus          = api.DiskStatus
	DuplicateOwners     = api.DuplicateOwners
	Effect              = api.Effect
	Error               = api.Error
	Explanation         = api.Explanation
	Failover            = event.Failover
	FailoverOptions     = api.FailoverOptions
	FailoverPhase       = event.FailoverPhase
	ClientWait          = event.ClientWait
	Fault               = api.Fault
	FaultKind           = api.FaultKind
	LostFile            = api.LostFile
	ScrubStatus         = api.ScrubStatus
	Finding             = api.Finding
	FindingStatus       = api.FindingStatus
	GroupBaseline       = api.GroupBaseline
	GroupExplanation    = api.GroupExplanation
	DRBDStatus          = api.DRBDStatus
	Publication         = api.Publication
	GroupFailure        = api.GroupFailure
	GroupOptions        = api.GroupOptions
	GroupRecoverRequest = api.GroupRecoverRequest
	GroupRequest        = api.GroupRequest
	GroupState          = api.GroupState
	GroupStatus         = api.GroupStatus
	Guard               = api.Guard
	History             = api.History
	HistoryPoint        = api.HistoryPoint
	LastCopy            = api.LastCopy
	Load                = api.Load
	LockStatus          = api.LockStatus
	LogStatus           = api.LogStatus
	MaintenanceRequest  = api.MaintenanceRequest
	Member              = api.Member
	NodeSettings        = api.NodeSettings
	NodeState           = api.NodeState
	NodeStatus          = api.NodeStatus
	OffResult           = api.OffResult
	Reason              = api.Reason
	RecoverRequest      = api.RecoverRequest
	Recovery            = api.Recovery
	Refused             = api.Refusal
	Removal             = api.Removal
	RemoveNodeOptions   = api.RemoveNodeOptions
	Repair              = api.Repair
	RepairRequest       = api.RepairRequest
	ReplicaDigest       = api.ReplicaDigest
	ReplicaStatus       = api.ReplicaStatus
	ReplicateRequest    = api.ReplicateRequest
	Replicated          = api.ReplicateResult
	RestoreOptions      = api.RestoreOptions
	ResumeRequest       = api.ResumeRequest
	Revocation          = api.Revocation
	RevokeOptions       = api.RevokeOptions
	Safety              = api.Safety
	Setting             = api.Setting
	Severity            = api.Severity
	SpaceStatus         = api.SpaceStatus
	Standby             = api.Standby
	StandbyRequest      = api.StandbyRequest
	Status              = api.Status
	Successor           = api.Successor
	Token               = api.Token
	TokenRequest        = api.TokenRequest
	TokenResult         = api.TokenResult
	Top                 = api.Top
	TopOptions          = api.TopOptions
	TopRow              = api.TopRow
	TransferResult      = api.TransferResult
	Verdict             = api.Verdict
	Volume              = api.Volume
	VolumeOptions       = api.VolumeOptions
	VolumeRequest       = api.VolumeRequest
	VolumeStatus        = api.VolumeStatus
	VoterStatus         = api.VoterStatus
	Event               = event.Event
	EventKind           = event.Kind
)

// The messages about snapshots and quotas.
type (
	CloneRequest          = api.CloneRequest
	Dataset               = api.Dataset
	DatasetOperation      = api.DatasetOperation
	DatasetOptions        = api.DatasetOptions
	DatasetSummary        = api.DatasetSummary
	DeleteSnapshotOptions = api.DeleteSnapshotOptions
	Diff                  = api.Diff
	DiffOptions           = api.DiffOptions
	Difference            = api.Difference
	Health                = api.Health
	Tunnel                = api.Tunnel
	Claim                 = config.Claim
	ExportRequest         = api.ExportRequest
	ExportTrouble         = api.ExportTrouble
	LockRequest           = api.LockRequest
	OwnerUsage            = api.OwnerUsage
	QuotaUse              = api.QuotaUse
	Reclaim               = api.Reclaim
	Rollback              = api.Rollback
	RollbackRequest       = api.RollbackRequest
	Snapshot              = api.Snapshot
	SnapshotOptions       = api.SnapshotOptions
	SnapshotRequest       = api.SnapshotRequest
	Usage                 = api.Usage
	UsageOptions          = api.UsageOptions
	ExportsDigest         = config.ExportsDigest
)

// The cluster's configuration. docs/reference/configuration.md documents its keys.
type (
	Spec             = config.Spec
	NodeSpec         = config.NodeSpec
	VolumeSpec       = config.VolumeSpec
	GroupSpec        = config.GroupSpec
	Address          = config.Address
	Channel          = config.Channel
	Mail             = config.Mail
	Webhook          = config.Webhook
	ExtraAddress     = config.ExtraAddress
	Export           = config.Export
	Quota            = config.Quota
	Limit            = config.Limit
	OwnerLimit       = config.OwnerLimit
	SnapshotSchedule = config.SnapshotSchedule
	Failback         = config.Failback
	Fence            = config.Fence
	GroupResource    = config.GroupResource
	ExecResource     = config.ExecResource
	MountResource    = config.MountResource
	Monitor          = config.Monitor
	Size             = config.Size
	Duration         = config.Duration
	Prefix           = config.Prefix
	Mode             = config.Mode
	ExportClient     = config.Client
	SettingChange    = config.Change
	SettingOp        = config.Op
)

// The values of the enumerated types.
const (
	NodeSelf          = api.NodeSelf
	NodeAnswers       = api.NodeAnswers
	NodeSilent        = api.NodeSilent
	NodeUnknown       = api.NodeUnknown
	NodeRefuses       = api.NodeRefuses
	NodeExpired       = api.NodeExpired
	SafetyFull        = api.SafetyFull
	SafetyReduced     = api.SafetyReduced
	SafetyNone        = api.SafetyNone
	SafetyDown        = api.SafetyDown
	SafetyUnknown     = api.SafetyUnknown
	EffectAvoided     = api.EffectAvoided
	EffectLastResort  = api.EffectLastResort
	EffectUnable      = api.EffectUnable
	FindingOK         = api.FindingOK
	FindingWarning    = api.FindingWarning
	FindingProblem    = api.FindingProblem
	FindingPending    = api.FindingPending
	FindingSkipped    = api.FindingSkipped
	SeverityOK        = api.SeverityOK
	SeverityAttention = api.SeverityAttention
	SeverityReduced   = api.SeverityReduced
	SeverityRisk      = api.SeverityRisk
	SeverityDown      = api.SeverityDown
	SeverityCutOff    = api.SeverityCutOff
	SeverityRemoved   = api.SeverityRemoved
	GroupRunning      = api.GroupRunning
	GroupStarting     = api.GroupStarting
	GroupStopping     = api.GroupStopping
	GroupOff          = api.GroupOff
	GroupUnmanaged    = api.GroupUnmanaged
	GroupWaiting      = api.GroupWaiting
	GroupSilent       = api.GroupSilent
	GroupUnknown      = api.GroupUnknown
	FateUnaffected    = api.FateUnaffected
	FateContinues     = api.FateContinues
	FateMoves         = api.FateMoves
	FateStops         = api.FateStops
	FateUnknown       = api.FateUnknown
	GuardWatchdog     = api.GuardWatchdog
	GuardFencing      = api.GuardFencing
	GuardShared       = api.GuardShared
	GuardManual       = api.GuardManual
	GuardNone         = api.GuardNone
	AddressIP         = config.AddressIP
	AddressAgent      = config.AddressAgent
	AddressListen     = config.AddressListen
	FailbackManual    = config.FailbackManual
	FailbackAuto      = config.FailbackAuto
	StorageExclusive  = config.StorageExclusive
	StorageShared     = config.StorageShared
)

// The messages of backups and mirrors.
type (
	Backup               = api.Backup
	BackupJob            = config.Backup
	BackupListOptions    = api.BackupListOptions
	BackupRequest        = api.BackupRequest
	BackupRestoreRequest = api.BackupRestoreRequest
	BackupSource         = api.BackupSource
	BackupStatus         = api.BackupStatus
	JobState             = api.JobState
	Mirror               = config.Mirror
	MirrorAction         = api.MirrorAction
	MirrorRequest        = api.MirrorRequest
	MirrorResult         = api.MirrorResult
	MirrorStatus         = api.MirrorStatus
	Repository           = config.Repository
	RestoredBackup       = api.RestoredBackup
	Retention            = config.Retention
	BackupLoss           = api.BackupLoss
	BackupLosses         = api.BackupLosses
	Verification         = api.Verification
	VerifiedBackup       = api.VerifiedBackup
)
