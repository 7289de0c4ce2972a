# Two data nodes in two zones, and a small witness in a third.
# ../modules/cluster/variables.tf has the defaults of the settings that are null here.

variable "name" {
  type    = string
  default = "holdfast"
}

variable "subnet_ids" {
  description = "Three subnets in different zones. The last is for the witness."
  type        = list(string)

  validation {
    condition     = length(var.subnet_ids) == 3
    error_message = "List three subnets."
  }
}

variable "address" {
  description = "The address that clients mount, outside the VPC's networks."
  type        = string
  default     = "172.16.0.1"
}

variable "ami" {
  description = "An image with systemd, cloud-init, curl and the AWS CLI."
  type        = string
}

variable "packages" {
  description = "The packages holdfast and holdfast-aws, at https:// or s3:// URLs."
  type        = list(object({ url = string, sha256 = string }))
}

variable "route_table_ids" {
  description = "The route tables of all subnets with clients or nodes."
  type        = list(string)
}

variable "client_cidrs" {
  description = "The networks that may mount the volume."
  type        = list(string)
}

variable "instance_type" {
  description = "The type of the data nodes. It must be a Nitro type, which names disks by their IDs."
  type        = string
  default     = null
}

variable "disk_gib" {
  description = "The size of each data node's disk."
  type        = number
  default     = null
}

variable "device" {
  description = "The name of the network interface in the image."
  type        = string
  default     = null
}

variable "host_number" {
  description = "Each machine gets this address of its subnet. It must be free."
  type        = number
  default     = null
}

variable "key_name" {
  description = "A key pair for SSH."
  type        = string
  default     = null
}

variable "security_group_ids" {
  description = "More security groups, such as one that admits SSH."
  type        = list(string)
  default     = null
}

module "cluster" {
  source          = "../modules/cluster"
  name            = var.name
  subnet_ids      = slice(var.subnet_ids, 0, 2)
  witness         = { subnet_id = var.subnet_ids[2] }
  ami             = var.ami
  packages        = var.packages
  address         = var.address
  route_table_ids = var.route_table_ids
  client_cidrs    = var.client_cidrs

  instance_type      = var.instance_type
  disk_gib           = var.disk_gib
  device             = var.device
  host_number        = var.host_number
  key_name           = var.key_name
  security_group_ids = var.security_group_ids
}

output "cluster" {
  value = module.cluster
}
