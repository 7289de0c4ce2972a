# All modules in one VPC.

provider "aws" {
  region = "us-west-2"
}

resource "aws_vpc" "this" {
  cidr_block = "10.10.0.0/16"
}

resource "aws_subnet" "this" {
  count             = 6
  vpc_id            = aws_vpc.this.id
  cidr_block        = cidrsubnet(aws_vpc.this.cidr_block, 8, count.index)
  availability_zone = "us-west-2${substr("abc", count.index % 3, 1)}"
}

resource "aws_route_table" "this" {
  vpc_id = aws_vpc.this.id
}

resource "aws_route53_zone" "this" {
  name = "example.com"
}

data "aws_ami" "any" {
  owners      = ["amazon"]
  most_recent = true
}

locals {
  packages = [for name in ["holdfast", "holdfast-aws"] : { url = "s3://packages/${name}.deb", sha256 = sha256(name) }]
}

variable "host_number" {
  type    = number
  default = null
}

module "three" {
  source          = "../three-zones"
  name            = "three"
  host_number     = var.host_number
  subnet_ids      = slice(aws_subnet.this[*].id, 0, 3)
  ami             = data.aws_ami.any.id
  packages        = local.packages
  route_table_ids = [aws_route_table.this.id]
  client_cidrs    = [aws_vpc.this.cidr_block]
}

module "two" {
  source          = "../two-zones-and-witness"
  name            = "two"
  subnet_ids      = slice(aws_subnet.this[*].id, 3, 6)
  address         = "172.16.0.2"
  ami             = data.aws_ami.any.id
  packages        = local.packages
  route_table_ids = [aws_route_table.this.id]
  client_cidrs    = [aws_vpc.this.cidr_block]
}

module "single" {
  source       = "../single-instance"
  name         = "single"
  subnet_ids   = slice(aws_subnet.this[*].id, 0, 2)
  address      = "172.16.0.3"
  ami          = data.aws_ami.any.id
  packages     = local.packages
  client_cidrs = [aws_vpc.this.cidr_block]
  dns          = { zone_id = aws_route53_zone.this.zone_id, name = "nfs.example.com" }
  other_zone   = "2h"
  emails       = ["admin@example.com"]
}
