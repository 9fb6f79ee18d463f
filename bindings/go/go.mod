module raftyard

go 1.27
