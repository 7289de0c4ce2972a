// Package locate finds the paths of inodes and the holders of blocks, for messages to people.
package locate
