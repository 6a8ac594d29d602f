// The test of the C++ classes: damage, timeouts, record types, a deleted ring file, and fork. Prints what is wrong.
// Usage: check_classes RING STORE DAMAGED_STORE MESSAGES
#include <array>
#include <csignal>
#include <iostream>
#include <sys/wait.h>
#include <vector>

#include <sluice.hpp>

using namespace std::chrono_literals;
using Writer = sluice::Writer<std::uint64_t>;
using Reader = sluice::Ring<std::uint64_t>;

static int faults;
/// A program's exit closes it, also in a forked child.
static std::unique_ptr<Writer> writer;

static void expect(bool holds, const char *what) {
    if (holds) return;
    std::cout << "not true: " << what << std::endl;
    faults++;
}

template <class Thrown, class Call> static bool throws(Call call) {
    try {
        call();
    } catch (const Thrown &) {
        return true;
    }
    return false;
}

/// Waits at most a minute.
template <class Condition> static bool comes(Condition holds) {
    for (int tries = 0; tries < 60000; tries++, sluice_pause(1000000))
        if (holds()) return true;
    return false;
}

static bool exists(const std::string &path) {
    return access(path.c_str(), F_OK) == 0;
}

static std::uint64_t messages(sluice::Store &store) {
    std::uint64_t count = 0;
    for (sluice_message message; store.read(message);)
        count += message.kind == SLUICE_MESSAGE;
    return count;
}

static std::uint64_t messages(sluice::History &&history) {
    std::uint64_t count = 0;
    sluice_message message;
    for (int got; (got = history.read(message, 60s)) == SLUICE_RECORD;)
        count += message.kind == SLUICE_MESSAGE;
    return count;
}

static void check_readers(const std::string &whole, const std::string &damaged, std::uint64_t all) {
    expect(throws<sluice::Error>([] { sluice::Store("/nowhere"); }), "a missing store throws");
    sluice::Store store(whole), strict(damaged), partial(damaged, sluice::OnDamage::Skip);
    expect(messages(store) == all && store.damage() == 0, "a store gives all messages");
    store.select_sequences("iex-tp/", 100, 109);
    expect(messages(store) == 10, "a selection gives its messages");
    expect(throws<sluice::Error>([&] { store.select("nothing like it"); }), "an unknown stream throws");
    expect(throws<sluice::Damage>([&] { messages(strict); }), "damage of a store throws");
    expect(messages(partial) < all && partial.damage() > 0, "skipped damage is counted");
    expect(messages(sluice::History("", whole)) == all, "a history gives all messages");
    sluice_message first;
    expect(sluice::Store(whole).read(first), "a store has a first record");
    expect(messages(sluice::History("", whole, sluice::Since{first.capture_ns})) == all, "a history begins at a time");
    expect(throws<sluice::Damage>([&] { messages(sluice::History("", whole, sluice::Since{0})); }),
           "a start before the capture throws");
    expect(throws<sluice::Damage>([&] { messages(sluice::History("", damaged)); }), "damage of a history throws");
    sluice::HistoryOptions skip;
    skip.on_damage = sluice::OnDamage::Skip;
    sluice::History rest("", damaged, SLUICE_OLDEST, skip);
    expect(messages(std::move(rest)) < all && rest.damage() > 0, "skipped damage of a history is counted");
    sluice::History early("", whole, sluice::Since{0}, skip);
    expect(messages(std::move(early)) == all && early.damage() == 1, "a history continues after a missing start");
}

static void check_deleted(const std::string &ring) {
    Writer ticks(ring);
    expect(throws<sluice::Error>([&] { Writer second(ring); }), "a second writer throws");
    expect(throws<sluice::Error>([&] { ticks.write(1, "body"); }), "a body without room throws");
    Reader attached(ring);
    ticks.write(1);
    unlink(ring.c_str());
    expect(comes([&] { return ticks.restored() == 1; }), "an idle writer makes its file again");
    Reader late(ring);
    const std::uint64_t more[] = {2, 3};
    ticks.write(more, 2);
    ticks.write(4);
    for (Reader *reader : {&attached, &late})
        for (std::uint64_t number = 1, got = 0; number <= 4; number++)
            expect(reader->read(got, 60s) == SLUICE_RECORD && got == number, "each record comes once, in order");
}

static void check_habits(const std::string &ring, const std::string &store) {
    auto ticks = std::make_unique<Writer>(ring);
    std::vector<Reader> readers;
    readers.emplace_back(ring);
    readers.emplace_back(ring);

    std::uint64_t record = 0;
    expect(readers[0].read(record, -1ms) == SLUICE_EMPTY, "a passed deadline does not wait");
    expect(sluice_read(&readers[0].ring(), &record, -2) == SLUICE_EMPTY, "nor does it in C");

    ticks.reset();
    expect(readers[1].read(record, std::chrono::hours::max()) == SLUICE_STOPPED, "the longest timeout waits");
    ticks = std::make_unique<Writer>(ring);
    ticks->write(7);
    expect(comes([&] { return readers[0].poll(record) == SLUICE_REPLACED; }), "a poll notices a restart");
    expect(readers[0].poll(record) == SLUICE_RECORD && record == 7, "a poll reads the new ring");

    sluice::History blind(ring + "-unseen", store, SLUICE_NEW);
    sluice_message message;
    expect(blind.read(message, -1ms) == SLUICE_EMPTY, "a history does not wait either");
    expect(blind.warning().find("-unseen") != std::string::npos && !blind.is_live(), "a history names a missing ring");
    expect(sluice::History("", store).lag() > 1000, "the store counts as lag");

    for (sluice::Store all(store); all.read(message);)
        expect(reinterpret_cast<std::uintptr_t>(message.body) % 8 == 0, "a stored body is aligned");
}

static void check_types(const std::string &ring) {
    using Quote = std::array<char, 56>;
    using OldReader = sluice::Ring<std::array<char, 48>>;
    {
        sluice::Writer<Quote> unnamed(ring);
        expect(throws<sluice::Error>([&] { OldReader old(ring); }), "a smaller record is refused");
    }

    sluice_writer_options options{};
    options.type_name = "Quote";
    options.align = 8;
    sluice::Writer<Quote> named(ring, options);
    expect(throws<sluice::Error>([&] { OldReader old(ring, SLUICE_OLDEST, "Quote"); }), "also with a name");
    expect(!throws<sluice::Error>([&] { sluice::Ring<Quote>(ring, SLUICE_OLDEST, "Quote"); }), "a packed type fits");
}

static void check_child_that_exits(const std::string &ring) {
    writer = std::make_unique<Writer>(ring);
    pid_t child = fork();
    if (child == 0) exit(0);
    waitpid(child, nullptr, 0);
    expect(exists(ring) && writer->restored() == 0, "a child leaves the file");
    expect(throws<sluice::Error>([&] { Writer second(ring); }), "a child leaves the lock");
    writer.reset();
    expect(!exists(ring), "the parent removes the file");
}

/// A producer forks and is killed. Its child waits until `go` is closed, and then writes if `writes`.
static void fork_and_die(const std::string &ring, int go[2], bool writes) {
    pid_t parent = fork();
    if (parent == 0) {
        writer = std::make_unique<Writer>(ring);
        if (fork() != 0) raise(SIGKILL);
        close(go[1]);
        char nothing;
        if (read(go[0], &nothing, 1) == 0 && writes) writer->write(7);
        exit(0);
    }
    waitpid(parent, nullptr, 0);
    close(go[0]);
}

static void check_child_that_stays(const std::string &ring, bool writes) {
    int go[2];
    expect(pipe(go) == 0, "a pipe");
    fork_and_die(ring, go, writes);
    Reader reader(ring);
    std::uint64_t record = 0;
    expect(reader.read(record, 60s) == SLUICE_STOPPED, "a child does not keep its parent alive");
    if (!writes) expect(!throws<sluice::Error>([&] { Writer next(ring); }), "a child does not block a producer");
    close(go[1]);
    if (!writes) return;
    expect(comes([&] { return reader.poll(record) == SLUICE_RECORD; }) && record == 7, "a daemon writes");
    expect(comes([&] { return !exists(ring); }), "a daemon that wrote removes the file");
}

int main(int count, char **words) try {
    if (count != 5) return 2;
    check_readers(words[2], words[3], std::stoull(words[4]));
    check_habits(words[1], words[2]);
    check_types(words[1]);
    check_deleted(words[1]);
    check_child_that_exits(words[1]);
    check_child_that_stays(words[1], false);
    check_child_that_stays(words[1], true);
    return faults > 0;
} catch (const std::exception &error) {
    std::cout << error.what() << '\n';
    return 1;
}
