module raftyard

go 1.21
