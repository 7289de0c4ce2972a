package config

import (
	"cmp"
	"fmt"
	"reflect"
	"time"
)

// defaultAuditDays is the default of VolumeSpec.AuditDays. A default tag would put the key into
// every volume, and release 1.0 would refuse it.
const defaultAuditDays = 7

// delegationsOldSince is the cluster version that DelegationsOld needs. A since tag would apply to
// all values of the setting.
const delegationsOldSince = 18

// AuditAge returns the age up to which the audit log should keep its records.
func (v *VolumeSpec) AuditAge() time.Duration {
	return time.Duration(cmp.Or(v.AuditDays, defaultAuditDays)) * 24 * time.Hour
}

// CheckVersion returns an error if v has a setting that nodes at the given cluster version may not
// know.
func (v *VolumeSpec) CheckVersion(version uint32) error {
	if v.Delegations == DelegationsOld && version < delegationsOldSince {
		return needsVersion("`delegations: old`", delegationsOldSince)
	}
	return checkVersion(reflect.ValueOf(v).Elem(), version)
}

// CheckVersion is like VolumeSpec.CheckVersion for the settings of the cluster as a whole.
func (s *Spec) CheckVersion(version uint32) error {
	return checkVersion(reflect.ValueOf(s).Elem(), version)
}

func checkVersion(value reflect.Value, version uint32) error {
	for _, setting := range schemaOf(value.Type()).fields {
		if setting.sinceVersion > version && !setting.of(value).IsZero() {
			return needsVersion(setting.key, setting.sinceVersion)
		}
	}
	return nil
}

func needsVersion(setting string, version uint32) error {
	return fmt.Errorf("the setting %s needs cluster version %d: upgrade all nodes, and finalize the upgrade",
		setting, version)
}

// KeepNewSettings copies from old those settings that v omits and that release 1.0 does not know.
// An API client of that release drops them when it reads a volume and sends it back, which must not
// reset them.
func (v *VolumeSpec) KeepNewSettings(old *VolumeSpec) {
	value := reflect.ValueOf(v).Elem()
	oldValue := reflect.ValueOf(old).Elem()
	for _, setting := range schemaOf(value.Type()).fields {
		if setting.sinceVersion != 0 && setting.of(value).IsZero() {
			setting.of(value).Set(setting.of(oldValue))
		}
	}
}
