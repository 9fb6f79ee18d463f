// The example database, and the program of docs/library/cpp.md. test.sh builds both into the working directory.
#include "../example/example.hpp"
#include "support.hpp"

namespace {

using Example = Fixture;

std::string read_to_end(int fd) {
    std::string text;
    for (char byte; read(fd, &byte, 1) == 1;) text += byte;
    return text;
}

std::string output_of(const std::string &command, int exit_code = 0) {
    FILE *pipe = popen(command.c_str(), "r");
    std::string output = read_to_end(fileno(pipe));
    EXPECT_EQ(pclose(pipe), exit_code << 8) << command << '\n' << output;
    return output;
}

TEST_F(Example, TheProgramOfThePageKeepsItsCountsAcrossARestart) {
    fs::create_directory(local.directory(1));
    auto command = "cd '" + local.directory(1) + "' && '" + fs::absolute("words").string() + "'";
    EXPECT_EQ(output_of(command), "be: 2\n");
    EXPECT_EQ(output_of(command), "be: 4\n");
}

TEST_F(Example, TheDemonstrationSplitsAndSpreadsOverAFourthNode) {
    EXPECT_PRED2(contains, output_of("./rocks-ranges 2>&1"), "returned all 2000 keys in order");
}

TEST_F(Example, InvalidArgumentsAreRejectedWithOneLine) {
    EXPECT_EQ(output_of("./rocks-ranges node --id 2>&1", 1), "error: --id needs a value; see --help\n");
    EXPECT_EQ(output_of("./rocks-ranges node --id=1 2>&1", 1), "error: --dir is missing; see --help\n");
    EXPECT_EQ(output_of("./rocks-ranges node --di 1 2>&1", 1), "error: the flag --di is unknown; see --help\n");
}

TEST_F(Example, AClusterIsRebuiltFromAStoppedNode) {
    std::string directory = local.directory(1);
    std::string recover = "cd '" + directory + "' && 2>&1 '" + fs::absolute("rocks-ranges").string() + "' recover ";
    std::string inspect = "inspect --new-id 2 --out survivor --address " + local.address(2);
    execute(open_node(options(1).set("initial_nodes", local.list(1)), directory), "put pear green");

    EXPECT_PRED2(contains, output_of(recover + "--dir=typo " + inspect, 1), "typo/data does not exist");
    output_of(recover + "--dir . " + inspect);
    output_of(recover + "plan survivor --out plan");
    output_of(recover + "apply plan --yes");

    EXPECT_EQ(execute(open_node(options(2).set("join", local.address(2)), directory), "get pear"), "green");
}

TEST_F(Example, TheProtocolServesValidRequestsAndRejectsOthers) {
    Cluster cluster = open_node(options(1).set("join", local.address(1)), local.directory(1));
    auto send = [&](const std::string &requests) {
        int ends[2];
        EXPECT_EQ(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
        Socket client(ends[0]);
        std::thread server([&] { serve(cluster, local.directory(1) + "/backup", Socket(ends[1])); });
        client.send(requests);
        shutdown(client.fd, SHUT_WR);
        server.join();
        return read_to_end(client.fd);
    };
    EXPECT_EQ(send("create 1 " + local.address(1) + "\n"), "ok\n");
    EXPECT_EQ(send(" PUT a  1 2 \r\nappend a 3\nput b\nput x 4\nput y 5\ndelete y\n"), "ok\nok\nok\nok\nok\nok\n");
    eventually([&] { return contains(send("split m\nstatus\n"), "ok settled 2 1:2\n"); });
    for (const std::string &request : std::vector<std::string>{
             "\n", "get y\n", "put a=b c\n", "put a b\tc\n", "remove -1\n", "scan many\n", "merge x\n", "put cut off",
             "put " + std::string(4097, 'k') + "\n", "put a " + std::string(1 << 20, 'v') + "\n"}) {
        EXPECT_EQ(send(request).substr(0, 6), "error ") << request.substr(0, 20);
    }
    EXPECT_EQ(send("get a\nget b\nscan 9\nscan b 1\n"), "ok 1 23\nok\nok a=1 23\tb=\tx=4\nok b=\n");

    EXPECT_EQ(send("backup\n"), "ok\n");
    EXPECT_TRUE(std::filesystem::exists(local.directory(1) + "/backup"));
    EXPECT_EQ(send("restore\n").substr(0, 6), "error ") << "the cluster is not empty";
}

} // namespace
