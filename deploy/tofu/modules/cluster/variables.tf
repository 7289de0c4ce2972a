variable "name" {
  description = "The name of the cluster, and the prefix of its resources."
  type        = string
}

variable "subnet_ids" {
  description = "One subnet for each data node, in different zones of one VPC. Add new nodes at the end."
  type        = list(string)

  validation {
    condition     = length(var.subnet_ids) >= 2 && length(var.subnet_ids) <= 5
    error_message = "List two to five subnets."
  }
}

variable "witness" {
  description = "The witness, which two data nodes need. Its subnet must be in a third zone."
  type        = object({ subnet_id = string, instance_type = optional(string, "t3.micro") })
  default     = null

  validation {
    condition     = var.witness != null || length(var.subnet_ids) > 2
    error_message = "Two data nodes need a witness."
  }
}

variable "host_number" {
  description = "Each machine gets this address of its subnet. It must be free."
  type        = number
  default     = 10
  nullable    = false
}

variable "ami" {
  description = "An image with systemd, cloud-init, curl and the AWS CLI."
  type        = string
}

variable "packages" {
  description = "The packages holdfast and holdfast-aws, at https:// or s3:// URLs."
  type        = list(object({ url = string, sha256 = string }))
}

variable "address" {
  description = "The IPv4 address that clients mount. It must be outside the VPC's networks."
  type        = string

  validation {
    condition     = can(cidrnetmask("${var.address}/32"))
    error_message = "Give an IPv4 address without a prefix length, such as 172.16.0.1."
  }
}

variable "route_table_ids" {
  description = "The route tables of the clients' and the nodes' subnets."
  type        = list(string)

  validation {
    condition     = length(var.route_table_ids) > 0
    error_message = "List at least one route table."
  }
}

variable "device" {
  description = "The name of the network interface in the image."
  type        = string
  default     = "ens5"
  nullable    = false
}

variable "client_cidrs" {
  description = "The networks that may mount /data."
  type        = list(string)
}

variable "instance_type" {
  description = "The type of the data nodes. It must be a Nitro type, which names disks by their IDs."
  type        = string
  default     = "m6i.large"
  nullable    = false
}

variable "disk_gib" {
  description = "The size of each data node's disk."
  type        = number
  default     = 100
  nullable    = false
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
  nullable    = false
}
