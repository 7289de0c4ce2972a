variable "name" {
  type    = string
  default = "holdfast"
}

variable "subnet_ids" {
  description = "The subnet of the instance and its volume, followed by subnets in other zones for other_zone."
  type        = list(string)

  validation {
    condition     = length(var.subnet_ids) > 0 && (length(var.subnet_ids) > 1) == (var.other_zone != null)
    error_message = "List one subnet, or set other_zone and list several."
  }
}

variable "other_zone" {
  description = "If the zone fails, continue in another from a snapshot up to this age, such as 2h, and LOSE later writes."
  type        = string
  default     = null
}

variable "ami" {
  description = "An image with systemd, cloud-init and curl, and with the AWS CLI for s3:// URLs."
  type        = string
}

variable "packages" {
  description = "The packages holdfast and holdfast-aws, at https:// or s3:// URLs."
  type        = list(object({ url = string, sha256 = string }))
}

variable "client_cidrs" {
  description = "The networks that may mount /mnt/nfs."
  type        = list(string)
}

variable "address" {
  description = "The IPv4 address that clients mount, outside the VPC's networks."
  type        = string
  default     = "172.16.0.1"
}

variable "dns" {
  description = "A Route 53 name for that address."
  type        = object({ zone_id = string, name = string })
  default     = null
}

variable "existing_volume" {
  description = "Adopt the files of the EBS volume with this Name tag, if the signature file is among them. The default is a new volume."
  type        = object({ name = string, signature = string })
  default     = null
}

variable "disk_gib" {
  type    = number
  default = 100
}

variable "snapshots" {
  description = "The hours between snapshots (1, 2, 3, 4, 6, 8, 12 or 24), and how many are kept."
  type        = object({ hours = number, keep = number })
  default     = { hours = 1, keep = 48 }
}

variable "emails" {
  description = "The recipients of a message for each launch and termination. Each must confirm its subscription."
  type        = set(string)
  default     = []
}

variable "instance_type" {
  type    = string
  default = "m6i.large"
}

variable "key_name" {
  description = "A key pair for SSH."
  type        = string
  default     = null
}

variable "security_group_ids" {
  description = "More security groups, such as one that admits SSH."
  type        = list(string)
  default     = []
}
