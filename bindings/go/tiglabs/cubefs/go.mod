module github.com/cubefs/cubefs

go 1.27

require raftyard v0.0.0

replace raftyard => ../..
